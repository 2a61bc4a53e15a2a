package compose

import (
	"cmp"
	"fmt"
	"runtime"

	"github.com/docker/cli/templates"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/builds"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A builder describes the node's one builder, with the fields that buildx prints.
type builder struct {
	Name, Driver string
	Current      bool
	Nodes        []builderNode
}

type builderNode struct {
	Name, Endpoint, Status, Version string
	Platforms                       []string
}

// The output of buildx's commands, as templates for a builder.
const (
	versionFormat = "github.com/docker/buildx " + builds.BuildxVersion + " ovnd"
	listFormat    = `NAME/NODE     DRIVER/ENDPOINT   STATUS    BUILDKIT   PLATFORMS
default*      docker
 \_ default    \_ default       running   {{range .Nodes}}{{pad .Version 0 4}}{{join .Platforms ", "}}{{end}}`
	inspectFormat = `Name:   default
Driver: docker

Nodes:{{range .Nodes}}
Name:             default
Endpoint:         default
Status:           running
BuildKit version: {{.Version}}
Platforms:        {{join .Platforms ", "}}{{end}}`
)

// addBuildx lets scripts call the group builder as buildx, and set a builder up first.
func addBuildx(c *cli.CLI, group *cobra.Command) {
	group.Aliases = []string{"buildx"}
	group.PersistentFlags().String("builder", "", "Has no effect: a node has one builder")
	group.PersistentFlags().BoolP("debug", "D", false, "Has no effect")
	cli.Find(group, "build").Aliases = []string{"b"}
	group.AddCommand(
		refusedCommand("imagetools", useDockerCLI), refusedCommand("du", `"docker system df" shows the size of the build cache`),
		builds.NewBakeCommand(c), describeBuilder("ls", "List the builders", listFormat),
		describeBuilder("inspect", "Describe the builder", inspectFormat), describeBuilder("version", "Show the version of buildx that ovnd stands in for", versionFormat),
	)
	for _, name := range []string{"create", "install", "rm", "stop", "use"} {
		group.AddCommand(&cobra.Command{
			Use: name, Short: "Has no effect: a node has one builder", DisableFlagParsing: true,
			Run: func(cmd *cobra.Command, _ []string) {
				fmt.Fprintf(cmd.ErrOrStderr(), "WARNING: buildx %s has no effect: this docker is ovnd, which has one builder\n", name)
				fmt.Fprintln(cmd.OutOrStdout(), "default")
			},
		})
	}
}

func describeBuilder(name, short, table string) *cobra.Command {
	cmd := &cobra.Command{Use: name, Short: short, Args: cobra.ArbitraryArgs, FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true}}
	format := cmd.Flags().String("format", "table", `"table", "json" or a Go template`)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		t, err := templates.Parse(cmp.Or(map[string]string{"table": table, "json": "{{json .}}"}[*format], *format) + "\n")
		if err != nil {
			return fmt.Errorf("--format: %w", err)
		}
		return t.Execute(cmd.OutOrStdout(), builder{Name: "default", Driver: "docker", Current: true, Nodes: []builderNode{{
			Name: "default", Endpoint: "default", Status: "running", Version: "v" + moduleVersion("github.com/moby/buildkit"),
			Platforms: []string{"linux/" + runtime.GOARCH},
		}}})
	}
	return cmd
}
