package docker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/docker/cli/cli/command"
	"github.com/docker/cli/cli/config"
	"github.com/docker/cli/cli/config/configfile"
	"github.com/docker/cli/cli/config/credentials"
	"github.com/docker/cli/cli/streams"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
)

// A dockerCLI provides streams and a client to Docker's commands. Docker's own
// implementation also reads a configuration file and has contexts and credential
// helpers. This one reads only the credentials for registries: settings for
// Docker must not change what ovnd prints or which engine it uses.
type dockerCLI struct {
	command.Cli // the rest of the interface, for commands that ovnd lacks
	c           *cli.CLI

	in       *streams.In
	out, err *streams.Out
	config   configfile.ConfigFile
	client   *apiClient
	waiter   *Waiter
	host     string // of client
}

func newDockerCLI(c *cli.CLI) *dockerCLI {
	d := &dockerCLI{c: c, out: cli.OutStream(c.Out), waiter: NewWaiter(c)}
	if c.Err != nil {
		d.err = cli.OutStream(explainWriter{c})
	}
	if in, ok := c.In.(io.ReadCloser); ok {
		d.in = streams.NewIn(in)
	} else {
		d.in = streams.NewIn(io.NopCloser(c.In))
	}
	return d
}

// An explainWriter rewrites Docker's error messages in ovnd's words.
type explainWriter struct{ c *cli.CLI }

func (e explainWriter) Write(p []byte) (int, error) {
	text, newline := strings.CutSuffix(string(p), "\n")
	text = e.c.Explain(errors.New(text))
	text += e.c.SuggestName(context.Background(), text)
	if newline {
		text += "\n"
	}
	if _, err := io.WriteString(e.c.Err, text); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (d *dockerCLI) In() *streams.In                    { return d.in }
func (d *dockerCLI) SetIn(in *streams.In)               { d.in = in }
func (d *dockerCLI) Out() *streams.Out                  { return d.out }
func (d *dockerCLI) Err() *streams.Out                  { return d.err }
func (d *dockerCLI) ConfigFile() *configfile.ConfigFile { return &d.config }
func (d *dockerCLI) ServerInfo() command.ServerInfo     { return command.ServerInfo{OSType: "linux"} }
func (d *dockerCLI) CurrentVersion() string             { return d.Client().ClientVersion() }
func (d *dockerCLI) CurrentContext() string             { return "" }

// connect runs before each command, after the flags that select the node have been
// parsed.
func (d *dockerCLI) connect(cmd *cobra.Command, _ []string) error {
	api, err := dockerapi.Client(d.c)
	if err != nil {
		return err
	}
	d.host, _ = d.c.APIHost() // the client was made from it
	d.client = &apiClient{APIClient: d.waiter.Client(platformClient{printableClient{api}}), cli: d.c, cmd: cmd}
	if cmd != nil && showsOutput(cmd) {
		d.err = cli.OutStream(cli.Underlying(d.c.Err))
	}
	if cmd != nil && storesImage(cmd) {
		d.c.NoteStoredImage()
	}
	return nil
}

// storesImage reports whether a command gives the node an image, or a name for one.
func storesImage(cmd *cobra.Command) bool {
	return slices.Contains([]string{"commit", "import", "load", "pull", "tag"}, cmd.Name())
}

// showsOutput reports whether a command prints the output of containers, which must stay
// as it is.
func showsOutput(cmd *cobra.Command) bool {
	switch cmd.Name() {
	case "attach", "exec", "logs", "run":
		return true
	case "start":
		return cmd.Flags().Changed("attach") || cmd.Flags().Changed("interactive")
	}
	return false
}

// loadConfig reads all of Docker's configuration file, for a command that writes it back.
func (d *dockerCLI) loadConfig(*cobra.Command, []string) error {
	file, err := config.Load("")
	if err != nil {
		return err
	}
	if !file.ContainsAuth() {
		file.CredentialsStore = credentials.DetectDefaultStore(file.CredentialsStore)
	}
	d.config = *file
	return nil
}

// loadCredentials reads the user's registry credentials if a command is going to send
// them. The node may have been started with another DOCKER_CONFIG. A node on another machine uses its own for pulls.
func (d *dockerCLI) loadCredentials(cmd *cobra.Command, _ []string) error {
	asked, _ := cmd.Flags().GetBool("with-registry-auth") // false without that flag
	usesRegistry := cmd.Name() == "pull" || cmd.Name() == "push" || cmd.Flags().Lookup("pull") != nil
	if !asked && (!usesRegistry || d.c.Remote()) {
		return nil
	}
	users, err := config.Load("")
	if err != nil && !asked { // the node may have the image
		d.c.Warn([]string{"your registry logins are not used: " + err.Error()})
		return nil
	}
	if err != nil {
		return err
	}
	d.config.Filename, d.config.AuthConfigs = users.Filename, users.AuthConfigs
	d.config.CredentialsStore, d.config.CredentialHelpers = users.CredentialsStore, users.CredentialHelpers
	return nil
}

// Client returns the client that connect made. Shell completion calls it without
// connect; it needs a client and cannot report an error.
func (d *dockerCLI) Client() client.APIClient {
	if d.client == nil {
		if err := d.connect(nil, nil); err != nil {
			fmt.Fprintln(d.err, err)
			os.Exit(cli.ExitFailed)
		}
	}
	return d.client
}
