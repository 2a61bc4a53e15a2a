package netplugin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"time"
)

// A DockerBackend connects Docker's containers to the node's networks. Docker chooses
// the IDs of the endpoints.
type DockerBackend interface {
	// Reserve allocates an address. If Join is not called within half a minute the
	// address is released.
	Reserve(ctx context.Context, r Request) (Endpoint, error)
	// Join connects a container. netns is the path of its network namespace in the file
	// system of process engine. Before Docker 26 the namespace is created only after
	// this call.
	Join(ctx context.Context, id string, engine int, netns string) error
	// Rename sets the endpoint's names to those of the container.
	Rename(id, name string, aliases []string) error
	// Release removes an endpoint, if it exists.
	Release(id string)
}

// Docker serves Docker's protocol for network drivers: see
// https://github.com/moby/moby/blob/master/daemon/libnetwork/docs/remote.md. It keeps
// no state. It requests any information about a network from Docker.
type Docker struct {
	Backend DockerBackend
	// Engine returns the process ID of the dockerd that sent a request.
	Engine func(context.Context) int
	Log    *slog.Logger
}

// A dockerCall contains the fields of all calls.
type dockerCall struct {
	NetworkID, EndpointID, SandboxKey string

	Options  map[string]json.RawMessage
	IPv4Data []struct{ Pool string }
}

// namesTimeout is how long a container may take to start after it was connected. Docker
// returns its names only after that.
const namesTimeout = time.Minute

type object map[string]any

// ServeHTTP implements http.Handler.
func (d *Docker) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var call dockerCall
	if err := json.NewDecoder(r.Body).Decode(&call); err != nil && r.ContentLength > 0 {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	answer, err := d.answer(r.Context(), strings.TrimPrefix(r.URL.Path, "/"), &call)
	if errors.Is(err, errUnknownCall) {
		http.NotFound(w, r)
		return
	}
	if err != nil {
		answer = object{"Err": "ovnd: " + err.Error()}
		d.Log.Warn("cannot serve a request from docker", "call", r.URL.Path, "error", err)
	}
	w.Header().Set("Content-Type", "application/vnd.docker.plugins.v1.2+json")
	_ = json.NewEncoder(w).Encode(answer) // docker has disconnected
}

var errUnknownCall = errors.New("unknown call")

func (d *Docker) answer(ctx context.Context, name string, call *dockerCall) (object, error) {
	switch name {
	case "Plugin.Activate":
		return object{"Implements": []string{"NetworkDriver"}}, nil
	case "NetworkDriver.GetCapabilities":
		return object{"Scope": "local", "ConnectivityScope": "global"}, nil
	case "NetworkDriver.CreateNetwork":
		return object{}, call.checkNetwork()
	case "NetworkDriver.CreateEndpoint":
		return d.createEndpoint(ctx, call)
	case "NetworkDriver.Join":
		return d.join(ctx, call)
	case "NetworkDriver.Leave", "NetworkDriver.DeleteEndpoint":
		d.Backend.Release(call.EndpointID)
		return object{}, nil
	case "NetworkDriver.EndpointOperInfo":
		return object{"Value": object{}}, nil
	case "NetworkDriver.DeleteNetwork", "NetworkDriver.DiscoverNew", "NetworkDriver.DiscoverDelete",
		"NetworkDriver.ProgramExternalConnectivity", "NetworkDriver.RevokeExternalConnectivity":
		return object{}, nil
	}
	return nil, errUnknownCall
}

// checkNetwork refuses networks with addresses that Docker would choose.
func (call *dockerCall) checkNetwork() error {
	for _, data := range call.IPv4Data {
		if p, err := netip.ParsePrefix(data.Pool); err == nil && p.Bits() > 0 {
			return errors.New("addresses come from the swarm, not from Docker: add --ipam-driver null (in compose files ipam: {driver: \"null\"}) and leave out --subnet")
		}
	}
	return nil
}

func (d *Docker) createEndpoint(ctx context.Context, call *dockerCall) (object, error) {
	engine, err := openEngine(d.Engine(ctx))
	if err != nil {
		return nil, err
	}
	defer engine.close()
	network, err := engine.network(ctx, call.NetworkID)
	if err != nil {
		return nil, err
	}
	ep, err := d.Backend.Reserve(ctx, Request{ID: call.EndpointID, Network: network})
	if err != nil {
		return nil, fmt.Errorf("network %s: %w", network, err)
	}
	return object{"Interface": object{"Address": ep.Addr.String(), "MacAddress": ep.MAC.String()}}, nil
}

// join connects the container. The response to Docker contains no interface: Docker
// would look for it in its own network namespace.
func (d *Docker) join(ctx context.Context, call *dockerCall) (object, error) {
	pid := d.Engine(ctx)
	if err := d.Backend.Join(ctx, call.EndpointID, pid, call.SandboxKey); err != nil {
		return nil, err
	}
	go d.name(context.WithoutCancel(ctx), pid, call.EndpointID)
	return object{}, nil
}

// name sets the names of an endpoint when Docker knows its container.
func (d *Docker) name(ctx context.Context, pid int, endpoint string) {
	ctx, cancel := context.WithTimeout(ctx, namesTimeout)
	defer cancel()
	engine, err := openEngine(pid)
	if err == nil {
		defer engine.close()
		var name string
		var aliases []string
		if name, aliases, err = engine.waitContainer(ctx, endpoint); err == nil {
			err = d.Backend.Rename(endpoint, name, aliases)
		}
	}
	if err != nil {
		d.Log.Warn("cannot register the name of a Docker container on its network", "endpoint", endpoint, "error", err)
	}
}
