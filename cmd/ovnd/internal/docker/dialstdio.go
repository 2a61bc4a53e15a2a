package docker

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/host/localsock"
)

// newSystemCommand returns the group with the remote end of ssh:// hosts, ovnd's and Docker's.
func newSystemCommand(c *cli.CLI) *cobra.Command {
	return cli.NewGroup("system", "Show disk usage, and remove unused data", &cobra.Command{
		Use:   "dial-stdio",
		Short: "Connect standard input and output to the node's API",
		Long: `Connect standard input and output to the node's API. "ovnd -H ssh://user@server" runs
this command on the server. Docker's ssh:// contexts run it as "docker system
dial-stdio": on a server without Docker, make "docker" a link to ovnd.`,
		Example: `  sudo ln -s "$(command -v ovnd)" /usr/local/bin/docker`,
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			host, err := c.APIHost()
			if err != nil {
				return err
			}
			socket, ok := strings.CutPrefix(host, "unix://")
			if !ok {
				return fmt.Errorf("--host: %q: want unix:///path/to/ovnd.sock", host)
			}
			conn, err := localsock.Dial(cmd.Context(), socket)
			if errors.Is(err, os.ErrPermission) {
				return err
			}
			if err != nil {
				return ovnd.ErrNoNode
			}
			defer conn.Close()
			return c.Pipe(conn)
		},
	})
}
