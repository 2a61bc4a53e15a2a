package docker

import (
	"context"
	"encoding/json"
	"io"

	"github.com/docker/cli/cli/streams"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// A printableClient removes control characters from the texts that workers, tasks and images choose, which
// Docker's commands print as they are. It leaves specs alone: commands send them back.
type printableClient struct{ client.APIClient }

func cleaned[T any](result T, err error) (T, error) {
	printable.Fields(&result)
	return result, err
}

// ContainerTop implements client.ContainerAPIClient.
func (p printableClient) ContainerTop(ctx context.Context, id string, o client.ContainerTopOptions) (client.ContainerTopResult, error) {
	return cleaned(p.APIClient.ContainerTop(ctx, id, o))
}

// ContainerDiff implements client.ContainerAPIClient.
func (p printableClient) ContainerDiff(ctx context.Context, id string, o client.ContainerDiffOptions) (client.ContainerDiffResult, error) {
	return cleaned(p.APIClient.ContainerDiff(ctx, id, o))
}

// ContainerList implements client.ContainerAPIClient.
func (p printableClient) ContainerList(ctx context.Context, o client.ContainerListOptions) (client.ContainerListResult, error) {
	return cleaned(p.APIClient.ContainerList(ctx, o))
}

// ContainerStats implements client.ContainerAPIClient.
func (p printableClient) ContainerStats(ctx context.Context, id string, o client.ContainerStatsOptions) (client.ContainerStatsResult, error) {
	res, err := p.APIClient.ContainerStats(ctx, id, o)
	if err != nil {
		return res, err
	}
	r, w := io.Pipe()
	go func() {
		defer res.Body.Close()                        //nolint:errcheck // only read
		_ = w.CloseWithError(cleanStats(w, res.Body)) // it returns nil
	}()
	return client.ContainerStatsResult{Body: r}, nil
}

// cleanStats copies samples until an error, which is io.EOF at their end.
func cleanStats(to io.Writer, from io.Reader) error {
	for in, out := json.NewDecoder(from), json.NewEncoder(to); ; {
		var sample container.StatsResponse
		if err := in.Decode(&sample); err != nil {
			return err
		}
		printable.Fields(&sample)
		if err := out.Encode(sample); err != nil {
			return err
		}
	}
}

// NodeList implements client.NodeAPIClient. It also gives released versions their numbers.
func (p printableClient) NodeList(ctx context.Context, o client.NodeListOptions) (client.NodeListResult, error) {
	res, err := p.APIClient.NodeList(ctx, o)
	for i := range res.Items {
		model.MakeNodePrintable(&res.Items[i])
		engine := &res.Items[i].Description.Engine
		engine.EngineVersion = buildinfo.Number(engine.EngineVersion)
	}
	return res, err
}

// NodeInspect implements client.NodeAPIClient.
func (p printableClient) NodeInspect(ctx context.Context, id string, o client.NodeInspectOptions) (client.NodeInspectResult, error) {
	res, err := p.APIClient.NodeInspect(ctx, id, o)
	model.MakeNodePrintable(&res.Node)
	return res, err
}

// ServerVersion implements client.SystemAPIClient. It gives a released version its number.
func (p printableClient) ServerVersion(ctx context.Context, o client.ServerVersionOptions) (client.ServerVersionResult, error) {
	res, err := p.APIClient.ServerVersion(ctx, o)
	res.Version = buildinfo.Number(res.Version)
	return res, err
}

// TaskList implements client.TaskAPIClient.
func (p printableClient) TaskList(ctx context.Context, o client.TaskListOptions) (client.TaskListResult, error) {
	res, err := p.APIClient.TaskList(ctx, o)
	for i := range res.Items {
		printable.Fields(&res.Items[i].Status)
	}
	return res, err
}

// Events implements client.SystemAPIClient.
func (p printableClient) Events(ctx context.Context, o client.EventsListOptions) client.EventsResult {
	from := p.APIClient.Events(ctx, o)
	messages, ended := make(chan events.Message), make(chan error, 1)
	go func() {
		for {
			select {
			case m := <-from.Messages:
				printable.Fields(&m)
				select {
				case messages <- m:
				case <-ctx.Done(): // an error follows
				}
			case err := <-from.Err:
				ended <- err
				return
			}
		}
	}()
	return client.EventsResult{Messages: messages, Err: ended}
}

// protectTerminal keeps the output of `inspect` from controlling a terminal. Scripts get the exact values.
func (d *dockerCLI) protectTerminal(*cobra.Command, []string) error {
	if d.out.IsTerminal() {
		d.out = streams.NewOut(printable.Writer{W: d.out})
	}
	return nil
}
