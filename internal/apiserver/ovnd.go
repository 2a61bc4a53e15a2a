package apiserver

import (
	"context"
	"net/http"
	"regexp"
	"sync"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
)

// Bounds on the request of one sandbox. The endpoint's gossip record contains the
// aliases and must fit one NetworkDB message of 1,400 bytes.
const (
	maxAttachNetworks = 64
	maxAliases        = 16
	maxAliasBytes     = 512 // all aliases on one network together
)

var (
	idRE = regexp.MustCompile(`^[0-9a-f]{64}$`)
	// hostRE is a host name: labels of RFC 1123 §2.1, and underscores, which Docker
	// allows too. Compiling it takes too long for the start of each command.
	hostRE = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9_-]{0,61}[a-zA-Z0-9])?(\.[a-zA-Z0-9]([a-zA-Z0-9_-]{0,61}[a-zA-Z0-9])?)*$`)
	})
)

// maxHostname is the kernel's limit for a host name, in bytes (sethostname(2)).
const maxHostname = 64

// ovndAPI serves /ovnd.
type ovndAPI struct {
	backend OvndBackend
}

// OvndRoutes serves the calls about the node's life cycle and its sandboxes.
func (s *Server) OvndRoutes(backend OvndBackend) []router.Route {
	a := &ovndAPI{backend: backend}
	anyRequest := func(types.UnlistedRequest) error { return nil }
	return []router.Route{
		router.NewPostRoute("/ovnd/attach", a.attach),
		router.NewPostRoute("/ovnd/release", a.release),
		apicore.StatusRoute(backend.Status),
		apicore.DownRoute(backend.Down, backend.DrainDelay),
		router.NewPostRoute("/ovnd/unlisted", apicore.Session(s.streams, anyRequest, a.openUnlisted)),
		router.NewPostRoute("/ovnd/ipv6", a.setIPv6),
	}
}

func (a *ovndAPI) attach(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	var req types.AttachRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	if err := CheckAttach(req); err != nil {
		return err
	}
	resp, err := a.backend.Attach(ctx, req)
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusCreated, resp)
}

func (a *ovndAPI) release(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	var req types.ReleaseRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	if err := a.backend.Release(req); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// CheckAttach checks names, counts and sizes. It does not check whether the networks
// exist.
func CheckAttach(req types.AttachRequest) error {
	validHostname := len(req.Hostname) <= maxHostname && hostRE().MatchString(req.Hostname)
	switch {
	case req.ID != "" && !idRE.MatchString(req.ID):
		return invalid("invalid ID (%s): it must have 64 hexadecimal digits", req.ID)
	case req.Name != "" && !apicore.ValidName(req.Name):
		return invalid("invalid name (%s): use 1 to 128 characters from [a-zA-Z0-9_.-], starting with a letter or digit", req.Name)
	case req.Hostname != "" && !validHostname:
		return invalid("invalid hostname (%s): use at most %d letters, digits, hyphens and dots", req.Hostname, maxHostname)
	case len(req.Networks) == 0 && req.Egress == nil:
		return invalid("no network given: name at least one with --network")
	case len(req.Networks) > maxAttachNetworks:
		return invalid("%d networks given: a sandbox has at most %d", len(req.Networks), maxAttachNetworks)
	}
	seen := map[string]bool{}
	for _, n := range req.Networks {
		if err := checkAttachNetwork(n); err != nil {
			return err
		}
		if seen[n.Target] {
			return invalid("network %s is given twice", n.Target)
		}
		seen[n.Target] = true
	}
	return nil
}

func checkAttachNetwork(n types.AttachNetwork) error {
	if n.Target == "" {
		return invalid("invalid network: name is empty")
	}
	special := n.IP.IsUnspecified() || n.IP.IsMulticast() || n.IP.Zone() != ""
	if n.IP.IsValid() && special {
		return invalid("invalid address %s for network %s: it must be a host address", n.IP, n.Target)
	}
	if len(n.Aliases) > maxAliases {
		return invalid("%d aliases on network %s: at most %d are allowed", len(n.Aliases), n.Target, maxAliases)
	}
	total := 0
	for _, alias := range n.Aliases {
		if !hostRE().MatchString(alias) {
			return invalid("invalid alias (%s) on network %s: it must be a DNS name", alias, n.Target)
		}
		total += len(alias)
		if total > maxAliasBytes {
			return invalid("aliases on network %s have more than %d bytes together", n.Target, maxAliasBytes)
		}
	}
	return nil
}

func (a *ovndAPI) openUnlisted(_ context.Context, req types.UnlistedRequest) (struct{}, apicore.ProxySession, error) {
	s, err := a.backend.OpenUnlisted(req.ID)
	return struct{}{}, s, err
}

func (a *ovndAPI) setIPv6(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	var req types.IPv6Request
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	if req.Enabled == nil {
		return cerrdefs.ErrInvalidArgument.WithMessage("the request lacks the field Enabled: set it to true or false")
	}
	return httputils.WriteJSON(w, http.StatusOK, a.backend.SetIPv6(ctx, *req.Enabled))
}
