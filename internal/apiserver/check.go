package apiserver

import (
	"context"
	"net"
	"net/http"
	"strconv"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/diagnose"
)

/* The part of "ovnd check" that a manager asks of other nodes

"ovnd check" explains why a connection fails by trying it. A connection from the manager that the user has asked would
prove little, because names, rules and paths depend on the source. So the attempt has to start on the node of the
source. Likewise, only the node of the destination can see on which ports that task listens.

check_routes.go serves the user's request. This file answers the two questions that it sends to other nodes:

	tracePath   to the source's node        try the connection, and return a trace of each step
	portsPath   to the destination's node   list the ports on which a task listens

The source is a task, or an instance: a guest that runs as a sidecar of a service. The swarm runs nothing on a guest,
so the manager to which the guest is connected tries the connection in its place.

These routes exist only on the channel from managers (channel.go). There containerAPI finds only the swarm's tasks,
never the containers of the node's own user, and each trace or list of ports is recorded in the node's log. */

// traceTask returns the handler of [tracePath]. A connection that fails is a normal result, which the trace
// describes. The handler returns an error only if the request is invalid or the source could not try.
func (a *containerAPI) traceTask(backend CheckBackend) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		q := r.URL.Query()
		port, err := strconv.ParseUint(q.Get("port"), 10, 16)
		if err != nil {
			return invalid("invalid port: want 1 to 65535")
		}
		req := types.CheckRequest{From: q.Get("task"), Host: q.Get("host"), Port: uint16(port), Protocol: q.Get("protocol")}
		if err := apicore.ValidCheck(req); err != nil {
			return err
		}
		a.forManager.record(ctx, "check", req.From, "to", net.JoinHostPort(req.Host, q.Get("port"))+"/"+req.Protocol)
		trace, err := a.traceHere(ctx, backend, q.Get("instance"), req)
		if err != nil {
			return cerrdefs.ErrUnavailable.WithMessage(err.Error())
		}
		return httputils.WriteJSON(w, http.StatusOK, trace)
	}
}

// traceHere tries the connection of req from a source on this node. If instanceID is set, the source is that sidecar
// instance, whose guest must be connected to this manager. Otherwise the source is the running task req.From.
func (a *containerAPI) traceHere(ctx context.Context, backend CheckBackend, instanceID string, req types.CheckRequest) (*diagnose.Trace, error) {
	if instanceID != "" {
		return backend.TraceInstance(ctx, instanceID, req)
	}
	c, err := a.findRunning(req.From)
	if err != nil {
		return nil, err
	}
	return backend.Trace(ctx, c.ID, req)
}

// portsOfTask returns the handler of [portsPath].
func (a *containerAPI) portsOfTask(backend CheckBackend) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		c, err := a.findRunning(r.URL.Query().Get("task"))
		if err != nil {
			return err
		}
		a.forManager.record(ctx, "ports", c.Name)
		ports, err := backend.OpenPorts(c.ID)
		if err != nil {
			return cerrdefs.ErrUnavailable.WithMessage(err.Error())
		}
		return httputils.WriteJSON(w, http.StatusOK, ports)
	}
}
