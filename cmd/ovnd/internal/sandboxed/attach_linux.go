package sandboxed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// attachFlags are the flags of `attach`: some of `run`, and its own.
type attachFlags struct {
	connect.RunFlags
	socket string
	dns    bool
	pid    int
	netns  string
	detach bool
}

// NewAttachCommand returns `attach`.
func NewAttachCommand(c *cli.CLI) *cobra.Command {
	var f attachFlags
	cmd := &cobra.Command{
		Use:   "attach [OPTIONS] [-- COMMAND [ARG...]]",
		Short: "Connect a container of any engine to networks",
		Long: `Connect one of your network namespaces to the node's networks. Name it by a
process with --pid, or by a file with --netns. No file in the container
changes, and the container gets no keys: the node forwards its packets. Its
programs can resolve the networks' names, and all names that they could resolve
before.

Without --pid and --netns this command runs in the container itself. That needs
NET_ADMIN, /dev/net/tun and the mounted directory of the node's sockets.

The connection lasts until the container ends, you interrupt this command, or
COMMAND ends. Then the swarm releases the addresses, even if this command was
killed.`,
		Example: `  # a container of Podman or rootless Docker
  ovnd attach -d --network my_net \
    --pid "$(podman inspect -f '{{.State.Pid}}' my-container)"

  # in a container with NET_ADMIN, /dev/net/tun and the directory of the sockets
  ovnd attach --network my_net --socket /run/ovnd/ovnd.sock`,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), unix.SIGINT, unix.SIGTERM)
			defer stop()
			return f.attach(ctx, c, args)
		},
	}
	flags := cmd.Flags()
	flags.SetInterspersed(false) // what follows the command is the command's
	f.AddNetworkFlags(c, cmd, "Assign a name (default the container's host name)")
	flags.StringVar(&f.socket, "socket", "", "Path of the node's socket here (default that of --host)")
	flags.BoolVar(&f.dns, "dns", true, "Let programs in the container find the networks' names while attached")
	flags.IntVar(&f.pid, "pid", 0, "Connect the network namespace of this process")
	flags.StringVar(&f.netns, "netns", "", "Connect the network namespace of this file (e.g., /run/netns/NAME)")
	flags.BoolVarP(&f.detach, "detach", "d", false, "Stay connected in the background (with --pid or --netns)")
	flags.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if name == "alias" { // as `docker network connect` calls it
			name = "network-alias"
		}
		return pflag.NormalizedName(name)
	})
	return cmd
}

// attach asks the node for addresses and keeps the namespace attached.
func (f *attachFlags) attach(ctx context.Context, c *cli.CLI, args []string) error {
	if err := c.NeedLocal("attach"); err != nil && f.socket == "" {
		return err
	}
	into, err := f.namespace(args)
	if err != nil {
		return err
	}
	if into != nil {
		defer into.Close()
	} else if f.Name == "" {
		f.Name, _ = os.Hostname() // if it is empty the node chooses a name
	}
	req, err := f.Request()
	if err != nil {
		return err
	}
	req.Elsewhere = true
	if f.socket != "" {
		c.Host = "unix://" + f.socket
	}
	host, err := c.APIHost()
	if err != nil {
		return err
	}
	api, err := c.API()
	if err != nil {
		return err
	}
	answer, err := api.Attach(ctx, req)
	c.Warn(answer.Warnings)
	if errors.Is(err, ovnd.ErrNoNode) {
		return fmt.Errorf("no node answers at %s: mount the directory of its socket, which \"ovnd status\" on the host shows, and name the socket with --socket", host)
	}
	if err != nil {
		return err
	}
	// The node's sandbox socket is in the same directory, wherever that is mounted.
	answer.Spec.NodeSocket = filepath.Join(filepath.Dir(strings.TrimPrefix(host, "unix://")), filepath.Base(answer.Spec.NodeSocket))
	if f.detach {
		if err := sandbox.AttachInBackground(ctx, answer.Spec, into); err != nil {
			release(ctx, api, answer.Spec)
			return err
		}
		printAttached(c, answer.Spec)
		return nil
	}
	return f.stay(ctx, c, api, answer.Spec, into, args)
}

// namespace returns what --pid or --netns names, nil if none is given.
func (f *attachFlags) namespace(command []string) (into *sandbox.Namespace, err error) {
	switch {
	case f.pid != 0 && f.netns != "":
		return nil, errors.New("conflicting options: --pid and --netns both name the container: give one")
	case f.pid == 0 && f.netns == "" && f.detach:
		return nil, errors.New("--detach: name the container with --pid or --netns")
	case f.pid == 0 && f.netns == "":
		return nil, nil
	case len(command) > 0:
		return nil, errors.New("COMMAND cannot be combined with --pid or --netns: use the engine's exec")
	case f.pid != 0:
		if into, err = sandbox.ProcessNamespace(f.pid); err != nil {
			return nil, fmt.Errorf("--pid: %w", err)
		}
	default:
		if into, err = sandbox.NamespaceAt(f.netns); err != nil {
			return nil, fmt.Errorf("--netns: %w", err)
		}
	}
	if !f.dns {
		into.Servers = nil
	}
	return into, nil
}

// release returns the addresses of a container that was not attached now; the node would
// take them back after a timeout.
func release(ctx context.Context, api *ovnd.Client, spec sandbox.Spec) {
	_ = api.Release(context.WithoutCancel(ctx), types.ReleaseRequest{ID: spec.ID, Token: spec.Token})
}

// stay keeps attached until ctx or the command ends.
func (f *attachFlags) stay(ctx context.Context, c *cli.CLI, api *ovnd.Client, spec sandbox.Spec, into *sandbox.Namespace, args []string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var ready bool
	var command sync.WaitGroup
	var commandErr error
	opts := sandbox.Attached{
		Into:   into,
		Notice: func(text string) { fmt.Fprintln(c.Err, "ovnd attach: "+text) },
		Ready: func() {
			ready = true
			printAttached(c, spec)
			if len(args) > 0 {
				command.Go(func() {
					defer cancel()
					commandErr = runBeside(ctx, args)
				})
			}
		},
	}
	if f.dns {
		opts.ResolvConf = "/etc/resolv.conf"
	}
	err := sandbox.Attach(ctx, spec, opts)
	cancel()
	command.Wait()
	if !ready {
		release(ctx, api, spec)
	}
	switch {
	case errors.Is(err, sandbox.ErrStopped):
		return nil
	case err != nil:
		return err
	}
	return commandErr
}

func printAttached(c *cli.CLI, spec sandbox.Spec) {
	var to []string
	for _, in := range spec.Interfaces {
		if !in.OnGatewayBridge() {
			to = append(to, fmt.Sprintf("%s on %s", in.Addrs[0], in.NetworkName))
		}
	}
	fmt.Fprintf(c.Out, "%s is attached: %s.\n", cmp.Or(spec.Name, spec.ID[:12]), strings.Join(to, ", "))
}

// stopDelay is the time between SIGTERM and SIGKILL, as with `docker stop`.
const stopDelay = 10 * time.Second

// runBeside runs a command in this namespace until it or ctx ends. It returns the
// command's exit status as an cli.ExitError.
func runBeside(ctx context.Context, args []string) error {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGTERM) }
	cmd.WaitDelay = stopDelay
	err := cmd.Run()
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		if e.ExitCode() >= 0 {
			return cli.Exit(e.ExitCode(), "")
		}
		if st, ok := e.Sys().(syscall.WaitStatus); ok && st.Signaled() {
			return cli.Exit(128+int(st.Signal()), "")
		}
	}
	if errors.Is(err, exec.ErrNotFound) {
		return cli.Exit(sandbox.ExitNotFound, err.Error())
	}
	return err
}
