package connect

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os/signal"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/netstack/proxy"
)

// NewProxyCommand returns `proxy`.
func NewProxyCommand(c *cli.CLI) *cobra.Command {
	req := types.ProxyRequest{}
	cmd := &cobra.Command{
		Use:   "proxy [OPTIONS]",
		Short: "Serve a SOCKS5 and HTTP proxy for local programs",
		Long: `Serve a SOCKS5 and HTTP proxy on one port, until you interrupt it. It looks names
up on the networks first, then outside. Programs of this user can use it; others
need the password that is printed. A browser takes the printed PAC URL as its
automatic proxy configuration, and then uses the proxy only for the networks.`,
		Example: `  ovnd proxy --network my_net
  curl --proxy socks5h://127.0.0.1:1080 http://my-service/`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if req.Listen, err = cli.ListenAddr(req.Listen); err != nil {
				return err
			}
			return keepSession(c, cmd, func(ctx context.Context, api *ovnd.Client) (*ovnd.Session, error) {
				tellUserCheck(c, req.Listen, req.AllUsers)
				return api.OpenProxy(ctx, req)
			}, func(s *ovnd.Session) {
				fmt.Fprintf(c.Out, "SOCKS5 and HTTP proxy at %s for %s. Press Ctrl-C to stop.\n\n", s.Listen, strings.Join(s.Networks, ", "))
				defaultShell().print(c.Out, s.Env, s.PAC)
			})
		},
	}
	flags := cmd.Flags()
	addProxyNetworks(c, cmd, &req.Networks)
	flags.StringVarP(&req.Listen, "listen", "l", "localhost:"+cli.ProxyPort, "Port of localhost (127.0.0.1 and ::1), ADDR:PORT, or path of a unix socket")
	addAllUsers(flags, &req.AllUsers)
	return cmd
}

// addProxyNetworks adds --network to a command that connects through a network stack of
// the node.
func addProxyNetworks(c *cli.CLI, cmd *cobra.Command, networks *[]string) {
	cmd.Flags().StringSliceVar(networks, "network", nil, "Network to connect to; repeat for more. Names are looked up in this order (default a guest's networks, or the only attachable one)")
	_ = cmd.RegisterFlagCompletionFunc("network", c.CompleteNetworks)
}

func addAllUsers(flags *pflag.FlagSet, all *bool) {
	flags.BoolVar(all, "all-users", false, "Accept all users of this machine without a password")
}

// tellUserCheck prints a warning if the system cannot limit the clients of a port to this user.
func tellUserCheck(c *cli.CLI, listen string, allUsers bool) {
	if limit := proxy.UserCheckLimit(); limit != "" && !allUsers && !filepath.IsAbs(listen) {
		fmt.Fprintf(c.Err, "WARNING: %s.\n", limit)
	}
}

// keepSession opens a proxy or an endpoint on the node and calls tell. It keeps the session open until
// the user interrupts it or the node ends it.
func keepSession(c *cli.CLI, cmd *cobra.Command, open func(context.Context, *ovnd.Client) (*ovnd.Session, error), tell func(*ovnd.Session)) error {
	return keepSessions(c, cmd, func(ctx context.Context, api *ovnd.Client) ([]*ovnd.Session, error) {
		s, err := open(ctx, api)
		if err != nil {
			return nil, err
		}
		tell(s)
		return []*ovnd.Session{s}, nil
	})
}

// keepSessions keeps several sessions open until the first one ends. It closes those that open returns,
// also with an error.
func keepSessions(c *cli.CLI, cmd *cobra.Command, open func(context.Context, *ovnd.Client) ([]*ovnd.Session, error)) error {
	if err := c.NeedLocal(cmd.Name()); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(cmd.Context(), cli.StopSignals...)
	defer stop()
	api, err := c.API()
	if err != nil {
		return err
	}
	defer api.Close()
	all, err := open(ctx, api)
	defer func() {
		for _, s := range all {
			_ = s.Close() // nothing was written to it
		}
	}()
	if err != nil {
		return err
	}
	notices := log.New(c.Err, "", 0) // safe for concurrent use
	ended := make(chan error, len(all))
	for _, s := range all {
		go func() { ended <- s.Wait(ctx, func(text string) { notices.Println(text) }) }()
	}
	for range all {
		err = cmp.Or(err, <-ended)
		stop()
	}
	return err
}
