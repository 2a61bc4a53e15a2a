package cli

import (
	"context"
)

// An Engine is the Docker part of the node's API, as far as hints and completion need it.
type Engine interface {
	// IsUnreachable reports whether an error of Docker's client means that no node listens.
	IsUnreachable(err error) bool
	// Ping returns when the node has answered.
	Ping(ctx context.Context) error
	NetworkNames(ctx context.Context) ([]string, error)
	ServiceNames(ctx context.Context) ([]string, error)
}

func (c *CLI) engine() Engine {
	if c.Engine == nil {
		return noEngine{c}
	}
	return c.Engine
}

// noEngine is the [Engine] of a program without Docker's client.
type noEngine struct{ c *CLI }

func (noEngine) IsUnreachable(error) bool                       { return false }
func (noEngine) NetworkNames(context.Context) ([]string, error) { return nil, nil }
func (noEngine) ServiceNames(context.Context) ([]string, error) { return nil, nil }

func (e noEngine) Ping(ctx context.Context) error {
	api, err := e.c.API()
	if err != nil {
		return err
	}
	defer api.Close()
	_, err = api.Status(ctx)
	return err
}
