// Command ovnd runs a node of a rootless Docker Swarm and talks to it. It parses
// command lines and prints answers. Package node does the work, behind the Docker
// Engine API on the node's socket, and package sandbox runs programs on networks.
//
// # Size
//
// The program links about 1,580 packages, most of them from SwarmKit, docker/cli, Compose,
// moby, BuildKit and gVisor. "go install …@VERSION" allows no replace directive, so ovnd cannot drop the dependencies
// of these modules: cfssl, etcd's API, OpenTelemetry and libnetwork's bridge driver. text/template makes the linker
// keep unused methods. Package apiserver has its own mux, because moby's server would link dockerd's configuration.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	dockercli "github.com/docker/cli/cli"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/entry"
)

func main() { os.Exit(dispatch()) }

// dispatch runs the role of this process and returns its exit status.
func dispatch() int {
	for _, r := range roles() {
		if !r.matches() {
			continue
		}
		if code := r.run(); code != notThis {
			return code
		}
	}
	return cli.ExitOwnFailure // the last role matches always
}

// A program returns the root command for one of the names of this binary.
type program func(*cli.CLI) *cobra.Command

// execute runs one command line and returns its exit code.
func (p program) execute(ctx context.Context, c *cli.CLI, args []string) int {
	c.Engine = dockerapi.Engine{CLI: c}
	return entry.Program{Root: p, Translate: translateStatus}.Execute(ctx, c, args)
}

// run runs a command line with the streams of this process.
func (p program) run(args []string) int { return p.execute(context.Background(), entry.NewCLI(), args) }

// translateStatus keeps the exit code that a Docker command asks for.
// For example, `exec` exits with the code of the command that it ran.
func translateStatus(c *cli.CLI, err error) error {
	e, ok := errors.AsType[dockercli.StatusError](err)
	if _, isOwn := errors.AsType[*cli.ExitError](err); isOwn || !ok || e.StatusCode == 0 {
		return err
	}
	text := c.Explain(err)
	if e.Status == fmt.Sprintf("exit status %d", e.StatusCode) {
		text = "" // the reasons have been printed
	}
	if !c.AsDocker {
		text = strings.NewReplacer("docker: ", "", "'docker run --help'", "'ovnd container run --help'").Replace(text)
	}
	return cli.Exit(e.StatusCode, text)
}

// A role is one of the programs that this binary contains. The node starts the binary
// again in other roles, so that users install a single file.
type role struct {
	name string
	// matches reports whether this process was started in the role.
	matches func() bool
	// run returns the exit status.
	run func() int
}

// A role returns notThis if its own code finds that it does not match.
const notThis = -1

func always() bool { return true }

// commandLine runs the command line of this process.
func commandLine() int { return program(newRootCommand).run(os.Args[1:]) }
