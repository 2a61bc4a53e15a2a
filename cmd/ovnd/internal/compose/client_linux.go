package compose

import (
	"context"
	"sync"

	"github.com/docker/compose/v5/cmd/display"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

const cliModule = "github.com/docker/cli"

// engineRelease is a release of Docker whose API has the node's version, 1.56. The CLI in go.mod may be newer.
const engineRelease = "29.8.2"

// A compatClient adapts some answers of a node to Docker's programs.
type compatClient struct {
	client.APIClient
	c *cli.CLI

	mu       sync.Mutex
	warnings []string // that were not printed yet
}

func newCompatClient(c *cli.CLI, api client.APIClient) *compatClient {
	s := &compatClient{APIClient: &unstartedClient{APIClient: api, containers: make(map[string]*startState)}, c: c}
	cobra.OnFinalize(s.printWarnings)
	return s
}

// ServerVersion gives a node the release of Docker whose API it speaks, because scripts compare that number.
func (s *compatClient) ServerVersion(ctx context.Context, o client.ServerVersionOptions) (client.ServerVersionResult, error) {
	v, err := s.APIClient.ServerVersion(ctx, o)
	if err != nil || v.Platform.Name != "ovnd" {
		return v, err
	}
	v.Version = engineRelease + "+ovnd"
	for i := range v.Components {
		if v.Components[i].Name == "Engine" {
			v.Components[i].Version = v.Version
		}
	}
	return v, nil
}

// Info has the same version as ServerVersion.
func (s *compatClient) Info(ctx context.Context, o client.InfoOptions) (client.SystemInfoResult, error) {
	info, err := s.APIClient.Info(ctx, o)
	if err != nil {
		return info, err
	}
	v, err := s.ServerVersion(ctx, client.ServerVersionOptions{})
	info.Info.ServerVersion = v.Version
	return info, err
}

// ContainerCreate holds warnings back while Compose draws its progress on a terminal, where it has one line for each service.
func (s *compatClient) ContainerCreate(ctx context.Context, o client.ContainerCreateOptions) (client.ContainerCreateResult, error) {
	created, err := s.APIClient.ContainerCreate(ctx, o)
	if display.Mode != display.ModeTTY {
		return created, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, warning := range created.Warnings {
		s.warnings = append(s.warnings, o.Name+": "+warning)
	}
	created.Warnings = nil
	return created, err
}

// ContainerAttach follows the progress, and the output of containers follows it.
func (s *compatClient) ContainerAttach(ctx context.Context, id string, o client.ContainerAttachOptions) (client.ContainerAttachResult, error) {
	s.printWarnings()
	return s.APIClient.ContainerAttach(ctx, id, o)
}

func (s *compatClient) printWarnings() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.c.Warn(s.warnings)
	s.warnings = nil
}
