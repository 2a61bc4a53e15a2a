package apiserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// errConnect is the error of `docker network connect` for a task or a process of `ovnd
// run`.
var errConnect = cerrdefs.ErrNotImplemented.WithMessage("ovnd cannot connect or disconnect a task or a running process: its networks are those of its service or of `ovnd run --network`")

// networkAPI serves /networks.
type networkAPI struct {
	backend    NetworkBackend
	containers *containerAPI
	events     *model.EventLog
	log        *slog.Logger
}

func (a *networkAPI) routes() []router.Route {
	return []router.Route{
		router.NewGetRoute("/networks", a.list),
		router.NewGetRoute("/networks/", a.list),
		router.NewGetRoute("/networks/{id:.+}", a.inspect),
		router.NewPostRoute("/networks/create", a.create),
		router.NewPostRoute("/networks/prune", a.prune),
		router.NewPostRoute("/networks/{id:.+}/connect", a.connect),
		router.NewPostRoute("/networks/{id:.+}/disconnect", a.disconnect),
		router.NewDeleteRoute("/networks/{id:.+}", a.remove),
	}
}

func (a *networkAPI) list(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	match, err := networkFilter(r.URL.Query().Get("filters"))
	if err != nil {
		return err
	}
	nets, err := a.backend.GetNetworks(ctx)
	if err != nil {
		return err
	}
	list := make([]network.Summary, 0, len(nets))
	for _, n := range nets {
		snap, self := a.backend.Snapshot(n.ID)
		if match(n, hasEndpoints(snap, self)) {
			list = append(list, network.Summary{Network: n})
		}
	}
	return httputils.WriteJSON(w, http.StatusOK, list)
}

// networkFilter reads the filters of a network list. match gets a network and whether
// this node has sandboxes on it.
func networkFilter(param string) (match func(n network.Network, used bool) bool, err error) {
	f, err := parseFilters(param, "dangling", "driver", "id", "label", "name", "scope", "type")
	if err != nil {
		return nil, err
	}
	dangling, byUse, err := f.one("dangling")
	if err != nil {
		return nil, err
	}
	wantUsed := false
	switch dangling {
	case "", "1", "true":
	case "0", "false":
		wantUsed = true
	default:
		return nil, invalid(`invalid value for filter 'dangling': must be "true" (or "1"), or "false" (or "0")`)
	}
	for _, t := range f["type"] {
		if t != "builtin" && t != "custom" {
			return nil, invalid("invalid value for filter 'type': must be 'builtin' or 'custom'")
		}
	}
	name, id := f.matcher("name"), f.matcher("id")
	return func(n network.Network, used bool) bool {
		return f.exact("driver", n.Driver) && name(n.Name) && id(n.ID) &&
			f.labels("label", n.Labels) && f.exact("scope", n.Scope) &&
			f.exact("type", kindOf(n)) &&
			(!byUse || used == wantUsed)
	}, nil
}

// kindOf returns "builtin" for the networks that every node has, "custom" for others.
func kindOf(n network.Network) string {
	if isPredefined(n) {
		return "builtin"
	}
	return "custom"
}

func isPredefined(n network.Network) bool {
	return n.Scope == "local" && slices.Contains([]string{network.NetworkBridge, network.NetworkHost, network.NetworkNone}, n.Name)
}

func (a *networkAPI) inspect(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	query := r.URL.Query()
	verbose := false
	if v := query.Get("verbose"); v != "" {
		var err error
		if verbose, err = strconv.ParseBool(v); err != nil {
			return invalid("invalid value for verbose: %q", v)
		}
	}
	find, scope := a.find, query.Get("scope")
	if scope == "swarm" {
		find = func(ctx context.Context, id string) (network.Network, error) {
			n, err := a.backend.GetNetwork(ctx, id)
			return n.Network, err
		}
	}
	n, err := find(ctx, vars["id"])
	if err != nil {
		return err
	}
	if scope != "" && scope != n.Scope {
		return noSuchNetwork(vars["id"])
	}
	snap, self := a.backend.Snapshot(n.ID)
	out := inspectNetwork(n, snap, self, verbose)
	if versions.GreaterThanOrEqualTo(httputils.VersionFromContext(ctx), "1.52") {
		out.Status = a.status(ctx, n, snap)
	}
	if verbose {
		out.Sealing = a.backend.Sealing(n.ID)
		addPackets(a.backend, n.ID, out.Peers)
		out.Devices = devices(a.backend, snap)
	}
	return httputils.WriteJSON(w, http.StatusOK, out)
}

func (a *networkAPI) find(ctx context.Context, term string) (network.Network, error) {
	nets, err := a.backend.MatchNetworks(ctx, term)
	if err != nil {
		return network.Network{}, err
	}
	return FindNetwork(nets, term)
}

// FindNetwork returns the network whose ID, else name, else unique ID prefix is term. Its errors are those of Docker.
func FindNetwork(nets []network.Network, term string) (network.Network, error) {
	n, found, err := directory.FindNetwork(nets, term, func(n network.Network) (id, name string) { return n.ID, n.Name })
	switch {
	case err != nil:
		return n, invalid("%v", err)
	case !found:
		return n, noSuchNetwork(term)
	}
	return n, nil
}

func noSuchNetwork(term string) error {
	return model.NotFoundError{Kind: model.KindNetwork, Name: term}
}

func (a *networkAPI) create(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	req, err := readCreateRequest(r)
	if err != nil {
		return err
	}
	// A node that cannot list networks, such as a worker, gets its error from
	// CreateNetwork. CreateNetwork also detects two requests for the same name at the
	// same time.
	if nets, err := a.backend.MatchNetworks(ctx, req.Name); err == nil &&
		slices.ContainsFunc(nets, func(n network.Network) bool { return n.Name == req.Name }) {
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("network with name %s already exists", req.Name))
	}
	id, warning, err := a.backend.CreateNetwork(ctx, req)
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusCreated, network.CreateResponse{ID: id, Warning: warning})
}

// createRequest is network.CreateRequest with addresses as text, so that an invalid one
// gets Docker's error message instead of the JSON decoder's.
type createRequest struct {
	network.CreateRequest
	IPAM *struct {
		Driver  string
		Options map[string]string
		Config  []ipamConfig
	}
}

type ipamConfig struct {
	Subnet, IPRange, Gateway string
	AuxAddress               map[string]string `json:"AuxiliaryAddresses"`
}

func readCreateRequest(r *http.Request) (network.CreateRequest, error) {
	var raw createRequest
	if err := httputils.ReadJSON(r, &raw); err != nil {
		return network.CreateRequest{}, err
	}
	req := raw.CreateRequest
	if strings.TrimSpace(req.Name) == "" {
		return network.CreateRequest{}, invalid("invalid name: name is empty")
	}
	if raw.IPAM == nil {
		return req, nil
	}
	req.IPAM = &network.IPAM{Driver: raw.IPAM.Driver, Options: raw.IPAM.Options}
	var errs []error
	for _, c := range raw.IPAM.Config {
		cfg, err := c.parse()
		req.IPAM.Config = append(req.IPAM.Config, cfg)
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		return network.CreateRequest{}, invalid("invalid network config:\n%w", err)
	}
	return req, nil
}

// parse returns the configuration, and all errors together. It keeps address bits
// beyond the prefix as they were given.
func (c ipamConfig) parse() (network.IPAMConfig, error) {
	var errs []error
	prefix := func(what, s string) netip.Prefix {
		p, err := netip.ParsePrefix(s)
		if s != "" && err != nil {
			errs = append(errs, fmt.Errorf("invalid %s %s: invalid CIDR block notation", what, s))
		}
		return p
	}
	addr := func(what, s string) netip.Addr {
		a, err := netip.ParseAddr(s)
		if s != "" && err != nil {
			errs = append(errs, fmt.Errorf("invalid %s %s: invalid address", what, s))
		}
		return a
	}
	cfg := network.IPAMConfig{
		Subnet:  prefix("subnet", c.Subnet),
		IPRange: prefix("ip-range", c.IPRange),
		Gateway: addr("gateway", c.Gateway),
	}
	for name, s := range c.AuxAddress {
		if cfg.AuxAddress == nil {
			cfg.AuxAddress = map[string]netip.Addr{}
		}
		cfg.AuxAddress[name] = addr("auxiliary address "+name, s)
	}
	return cfg, errors.Join(errs...)
}

func (a *networkAPI) remove(ctx context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	n, err := a.find(ctx, vars["id"])
	if err != nil {
		return err
	}
	if isPredefined(n) {
		return cerrdefs.ErrPermissionDenied.WithMessage(n.Name + " is a pre-defined network and cannot be removed")
	}
	if err := a.backend.RemoveNetwork(ctx, n.ID); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// prune removes unused networks. It tries to remove every network: the swarm refuses if
// it is in use, or if this node is not a manager.
func (a *networkAPI) prune(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	match, err := pruneFilter(r.URL.Query().Get("filters"), time.Now())
	if err != nil {
		return err
	}
	nets, err := a.backend.GetNetworks(ctx)
	if err != nil {
		return err
	}
	report := network.PruneReport{NetworksDeleted: []string{}}
	for _, n := range nets {
		if n.Ingress || isPredefined(n) || !match(n.Labels, n.Created) {
			continue
		}
		err := a.backend.RemoveNetwork(ctx, n.ID)
		switch {
		case err == nil:
			report.NetworksDeleted = append(report.NetworksDeleted, n.Name)
		case ctx.Err() != nil:
			return err
		case !isKept(err):
			a.log.Warn("cannot prune network", "network", n.Name, "error", err)
		}
	}
	publishPrune(a.events, events.NetworkEventType, 0)
	return httputils.WriteJSON(w, http.StatusOK, report)
}

// isKept reports whether a network's removal has failed because it is in use, or this node is not a manager.
func isKept(err error) bool {
	return cerrdefs.IsPermissionDenied(err) || cerrdefs.IsFailedPrecondition(err) || cerrdefs.IsUnavailable(err)
}

// connect connects a container to a network.
func (a *networkAPI) connect(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	var req network.ConnectRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	n, c, err := a.endpoint(ctx, vars["id"], req.Container)
	if err != nil {
		return err
	}
	if req.EndpointConfig == nil {
		req.EndpointConfig = &network.EndpointSettings{}
	}
	if err := a.containers.stored.ConnectContainer(ctx, n, c.ID, req.EndpointConfig); err != nil {
		return err
	}
	w.WriteHeader(http.StatusOK)
	return nil
}

func (a *networkAPI) disconnect(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	var req network.DisconnectRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	n, c, err := a.endpoint(ctx, vars["id"], req.Container)
	if cerrdefs.IsNotFound(err) {
		n, c, err = a.staleEndpoint(vars["id"], req.Container, err)
	}
	if err != nil {
		return err
	}
	if err := a.containers.stored.DisconnectContainer(ctx, n, c.ID); err != nil {
		return err
	}
	w.WriteHeader(http.StatusOK)
	return nil
}

// staleEndpoint is like endpoint for a network that only the container knows: it was removed
// while the container was stopped, or this node is a worker. Otherwise it returns notFound.
func (a *networkAPI) staleEndpoint(name, containerTerm string, notFound error) (network.Network, model.Container, error) {
	c, err := a.containers.find(containerTerm)
	i := slices.IndexFunc(c.Networks, func(n model.ContainerNetwork) bool { return n.Name == name })
	if err != nil || c.Stored == nil || i < 0 {
		return network.Network{}, c, notFound
	}
	return network.Network{Name: name, ID: c.Networks[i].NetworkID}, c, nil
}

// endpoint returns the network and the container that a request to connect or
// disconnect names.
func (a *networkAPI) endpoint(ctx context.Context, networkTerm, containerTerm string) (n network.Network, c model.Container, err error) {
	if n, err = a.find(ctx, networkTerm); err != nil {
		return n, c, err
	}
	c, err = a.containers.find(containerTerm)
	if err == nil && c.Stored == nil {
		err = errConnect
	}
	return n, c, err
}
