package dockerapi

import (
	"context"
	"strings"

	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// An Engine implements [cli.Engine] for the node that a command line selects.
type Engine struct{ CLI *cli.CLI }

// IsUnreachable implements [cli.Engine].
func (Engine) IsUnreachable(err error) bool {
	// `service scale` passes on only the text of an error.
	return client.IsErrConnectionFailed(err) || strings.Contains(err.Error(), "failed to connect to the docker API at ")
}

// Ping implements [cli.Engine].
func (e Engine) Ping(ctx context.Context) error {
	api, err := Client(e.CLI)
	if err != nil {
		return err
	}
	defer api.Close() //nolint:errcheck // nothing was written
	_, err = api.Ping(ctx, client.PingOptions{})
	return err
}

// NetworkNames implements [cli.Engine].
func (e Engine) NetworkNames(ctx context.Context) (names []string, err error) {
	api, err := Client(e.CLI)
	if err != nil {
		return nil, err
	}
	defer api.Close() //nolint:errcheck // nothing was written
	list, err := api.NetworkList(ctx, client.NetworkListOptions{})
	for _, n := range list.Items {
		names = append(names, n.Name)
	}
	return names, err
}

// ServiceNames implements [cli.Engine].
func (e Engine) ServiceNames(ctx context.Context) (names []string, err error) {
	api, err := Client(e.CLI)
	if err != nil {
		return nil, err
	}
	defer api.Close() //nolint:errcheck // nothing was written
	list, err := api.ServiceList(ctx, client.ServiceListOptions{})
	for _, s := range list.Items {
		names = append(names, s.Spec.Name)
	}
	return names, err
}
