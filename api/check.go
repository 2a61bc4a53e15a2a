package api

import (
	"context"
	"net"
	"net/http"
	"strconv"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/internal/check"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/control/apicore"
	"github.com/ovnd/ovnd/internal/diagnose"
)

func checkerConfig(cfg Config) check.Config {
	hostname := func() string { return cfg.System.System().Hostname }
	return check.Config{Backend: cfg.Check, Containers: cfg.Containers, Networks: cfg.Networks, Hostname: hostname, Policy: cfg.Policy}
}

// checkRoutesForManagers are the routes that a manager calls on other nodes for a check.
func checkRoutesForManagers(a *containerAPI, backend CheckBackend) []router.Route {
	if backend == nil {
		return nil
	}
	return []router.Route{router.NewGetRoute(check.TracePath, a.traceTask(backend)), router.NewGetRoute(check.PortsPath, a.portsOfTask(backend))}
}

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

// traceHere tries for an instance of this manager, or without one from the task that req names.
func (a *containerAPI) traceHere(ctx context.Context, backend CheckBackend, instanceID string, req types.CheckRequest) (*diagnose.Trace, error) {
	if tracer, ok := backend.(diagnose.InstanceTracer); ok && instanceID != "" {
		return tracer.TraceInstance(ctx, instanceID, req)
	}
	c, err := a.findRunning(req.From)
	if err != nil {
		return nil, err
	}
	return backend.Trace(ctx, c.ID, req)
}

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
