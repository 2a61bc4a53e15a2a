package observe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
)

// NewUICommand returns `ui`.
func NewUICommand(c *cli.CLI) *cobra.Command {
	var port uint16
	var noBrowser bool
	cmd := &cobra.Command{
		Use:   "ui [OPTIONS]",
		Short: "Show nodes, services and traffic in the browser",
		Long: `Serve a page on a loopback address, until you interrupt it. It draws who talks to
whom, with rates, denied connections and whether the path is encrypted, and lists the flows
of a chosen edge. It also shows nodes, tasks, events, and dropped packets with their
remedies. On a manager the figures are those of the whole swarm.

The address contains a key, so other users of this machine cannot open it.`,
		Example: `  ovnd ui
  ovnd ui --no-browser --port 8100    # then: ssh -L 8100:127.0.0.1:8100 machine`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s := &uiSource{cli: c}
			var err error
			if s.docker, err = dockerapi.Client(c); err != nil {
				return err
			}
			if s.ovnd, err = c.API(); err != nil {
				return err
			}
			if _, err := s.ovnd.Counters(cmd.Context()); err != nil {
				return err // now rather than on the page
			}
			ln, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
			if err != nil {
				return fmt.Errorf("--port: %w", err)
			}
			go s.follow(cmd.Context())
			go s.flows.follow(cmd.Context(), s.ovnd)
			page := ui.New(s.load)
			fmt.Fprintf(c.Out, "%s\nPress Ctrl-C to stop.\n", page.URL(ln))
			if !noBrowser {
				openBrowser(page.BrowserURL(ln))
			}
			srv := &http.Server{Handler: page, ReadHeaderTimeout: 10 * time.Second}
			defer context.AfterFunc(cmd.Context(), func() { _ = srv.Close() })()
			if err := srv.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
				return err
			}
			return nil
		},
	}
	cmd.Flags().Uint16Var(&port, "port", 0, "Port of 127.0.0.1 to listen on (default any free port)")
	cmd.Flags().BoolVar(&noBrowser, "no-browser", false, "Only print the address")
	return cmd
}

// openBrowser opens the user's browser, if there is a desktop.
func openBrowser(url string) {
	cmd := exec.Command("xdg-open", url)
	switch {
	case runtime.GOOS == "darwin":
		cmd = exec.Command("open", url)
	case runtime.GOOS == "windows":
		cmd = exec.Command("rundll32", "url.dll,FileProtocolHandler", url)
	case os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "":
		return
	}
	if cmd.Start() == nil {
		go func() { _ = cmd.Wait() }() // the address was printed, too
	}
}
