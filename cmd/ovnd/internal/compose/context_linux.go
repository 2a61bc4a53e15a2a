package compose

import (
	"errors"
	"fmt"
	"slices"

	"github.com/docker/cli/cli/command"
	"github.com/docker/cli/cli/context/docker"
	"github.com/docker/cli/cli/context/store"
	"github.com/spf13/cobra"
)

// ContextStore has one context, which leads to the node. Tools ask for it and then use its socket, so the node is started.
func (s *dockerCLI) ContextStore() store.Store {
	return &command.ContextStoreWithDefault{
		Store: store.New("/proc/self/no-contexts", command.DefaultContextStoreConfig()),
		Resolver: func() (*command.DefaultContext, error) {
			return &command.DefaultContext{Meta: store.Metadata{
				Name: command.DefaultContextName, Metadata: command.DockerContext{Description: "ovnd's node"},
				Endpoints: map[string]any{docker.DockerEndpoint: s.DockerEndpoint().EndpointMeta},
			}}, nil
		},
	}
}

// limitContexts refuses the subcommands of context that would make or choose another one.
func limitContexts(group *cobra.Command) {
	for _, cmd := range group.Commands() {
		if slices.Contains([]string{"inspect", "ls", "show"}, cmd.Name()) {
			continue
		}
		cmd.Hidden = true
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if cmd.Name() != "use" || args[0] != command.DefaultContextName {
				return errors.New(`this docker is ovnd, which has only the context "default": set DOCKER_HOST to use another engine`)
			}
			fmt.Fprintln(cmd.OutOrStdout(), args[0])
			return nil
		}
	}
}
