package daemon

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/diagnose"
)

// View returns what a guest knows for a check.
func (b *Backend) View() diagnose.View {
	return diagnose.View{
		Names: func() []diagnose.Name { return diagnose.NamesOn(b.Client().Store().Networks()) },
		Limit: `A guest sees only the networks and services of its invitation: "ovnd status" lists them.`,
		OpenPorts: func(context.Context, string, diagnose.Attempt) (diagnose.Ports, error) {
			return diagnose.Ports{}, errors.New("only a manager can list the ports of a task")
		},
	}
}

// Source returns the guest's own addresses as the source of a check.
func (b *Backend) Source() *diagnose.Prober {
	return &diagnose.Prober{Endpoint: b.Endpoint(b.networks(nil)), Ping: b.Ping, Announce: b.Client().AnnounceProbe}
}

// Check tries a connection from the guest itself, which also goes by the services of which it is a sidecar.
func (b *Backend) Check(ctx context.Context, req types.CheckRequest) (types.CheckResponse, error) {
	hostname := strings.ToLower(b.Client().Status().Hostname)
	own := append([]string{"", ".", "guest", "localhost", hostname, "guest:" + hostname}, slices.Collect(maps.Keys(b.services))...)
	if !slices.ContainsFunc(own, func(name string) bool { return strings.EqualFold(name, req.From) }) {
		return types.CheckResponse{}, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(
			"%s is not this guest: leave it out to check from here, or run the command on a manager to check from a service", req.From))
	}
	source := diagnose.Source{Name: "guest:" + hostname}
	source.Trace, source.Err = b.Source().Trace(ctx, req)
	return diagnose.Explain(ctx, b.View(), req, []diagnose.Source{source}), nil
}
