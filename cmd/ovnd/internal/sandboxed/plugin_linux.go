package sandboxed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/internal/netplugin"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// NewPluginCommand returns `plugin`.
func NewPluginCommand(c *cli.CLI) *cobra.Command {
	install := &cobra.Command{
		Use:   "install ENGINE",
		Short: "Let a container engine use the node's networks",
		Long: `Write the files that a container engine looks for into your own directories, and
print their names. ENGINE is docker (rootless), podman, or cni (nerdctl and
others). Run it again after you created networks: Podman 4 and CNI need a file
for each.`,
		Example: `  ovnd plugin install docker
  docker network create -d ovnd --ipam-driver null my_net
  docker run --network my_net alpine wget -qO- http://my-test/`,
		Args:      knownEngine,
		ValidArgs: netplugin.Engines(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return installPlugin(cmd.Context(), c, args[0])
		},
	}
	remove := &cobra.Command{
		Use:       "remove ENGINE",
		Aliases:   []string{"rm"},
		Short:     "Remove what \"ovnd plugin install\" wrote",
		Args:      knownEngine,
		ValidArgs: netplugin.Engines(),
		RunE: func(_ *cobra.Command, args []string) error {
			removed, err := netplugin.Remove(args[0])
			for _, path := range removed {
				fmt.Fprintln(c.Out, "removed "+path)
			}
			return err
		},
	}
	return cli.NewGroup("plugin", "Connect containers of other engines", install, remove, newPluginCallCommand(c))
}

// knownEngine accepts one argument, the name of an engine.
func knownEngine(cmd *cobra.Command, args []string) error {
	if len(args) == 1 && slices.Contains(netplugin.Engines(), args[0]) {
		return nil
	}
	return cli.UsageError(cmd, "requires an engine: "+strings.Join(netplugin.Engines(), ", "), "Run")
}

// newPluginCallCommand returns the hidden command that container engines execute.
func newPluginCallCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "call cni|netavark [ARG...]", Short: "Answer a call of an engine", Hidden: true, Args: cobra.MinimumNArgs(1), DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			switch args[0] {
			case "cni":
				err = netplugin.CNI(cmd.Context(), connector{c})
			case "netavark":
				version, _, _ := buildinfo.Read()
				err = netplugin.Netavark(cmd.Context(), connector{c}, version, args[1:], c.In, c.Out)
			default:
				return fmt.Errorf("no engine calls %q", args[0])
			}
			if err != nil {
				return cli.Exit(cli.ExitFailed, "") // the engine has the text, from standard output
			}
			return nil
		},
	}
}

func installPlugin(ctx context.Context, c *cli.CLI, engine string) error {
	host, err := c.APIHost()
	if err != nil {
		return err
	}
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	api, err := dockerapi.Client(c)
	if err != nil {
		return err
	}
	list, err := api.NetworkList(ctx, client.NetworkListOptions{})
	if err != nil {
		return err
	}
	in := netplugin.Installation{Program: exe, Host: host}
	if engine == "podman" {
		backend, err := exec.CommandContext(ctx, "podman", "info", "--format", "{{.Host.NetworkBackend}}").Output()
		if err != nil {
			return fmt.Errorf("ask podman for its network backend: %w", err)
		}
		in.PodmanUsesCNI = strings.TrimSpace(string(backend)) == "cni"
		if !in.PodmanUsesCNI {
			if err := netplugin.CheckNetavark(ctx); err != nil {
				return err
			}
		}
	}
	for _, n := range list.Items {
		if n.Attachable {
			in.Networks = append(in.Networks, n.Name)
		}
	}
	written, err := in.Install(engine)
	for _, path := range written {
		fmt.Fprintln(c.Out, "wrote "+path)
	}
	if err != nil {
		return err
	}
	fmt.Fprintln(c.Out, in.Next(engine))
	return nil
}

// A connector connects containers to networks for the engines' plugins.
type connector struct{ cli *cli.CLI }

// connectTimeout is shorter than the timeouts of the engines.
const connectTimeout = 30 * time.Second

// Connect implements netplugin.Connector.
func (k connector) Connect(ctx context.Context, r netplugin.Request) (netplugin.Endpoint, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	host, err := k.cli.APIHost()
	if err != nil {
		return netplugin.Endpoint{}, err
	}
	api, err := k.cli.API()
	if err != nil {
		return netplugin.Endpoint{}, err
	}
	into, err := sandbox.NamespaceAt(r.Netns)
	if err != nil {
		return netplugin.Endpoint{}, err
	}
	defer into.Close()
	into.Device, into.OneContainer = r.Device, true
	req := types.AttachRequest{
		ID: r.ID, Name: r.Name, Elsewhere: true,
		Networks: []types.AttachNetwork{{Target: r.Network, IP: r.IP, Aliases: r.Aliases}},
	}
	answer, err := api.Attach(ctx, req)
	if errdefs.IsConflict(err) && r.Name != "" {
		// The container is already on another network: there the name becomes an alias.
		req.Name += "-" + r.Device
		req.Networks[0].Aliases = append(req.Networks[0].Aliases, r.Name)
		answer, err = api.Attach(ctx, req)
	}
	if err != nil {
		return netplugin.Endpoint{}, errors.New(k.cli.Explain(err))
	}
	spec := answer.Spec
	spec.NodeSocket = filepath.Join(filepath.Dir(strings.TrimPrefix(host, "unix://")), filepath.Base(spec.NodeSocket))
	if err := sandbox.AttachInBackground(ctx, spec, into); err != nil {
		release(ctx, api, spec)
		return netplugin.Endpoint{}, err
	}
	in := spec.Interfaces[0]
	return netplugin.Endpoint{Addr: in.Addrs[0], MAC: in.MAC, Resolver: into.Resolver}, nil
}

// Disconnect implements netplugin.Connector. It does nothing if no node runs: the
// connection ends with the container's network namespace.
func (k connector) Disconnect(ctx context.Context, id string) error {
	api, err := dockerapi.Client(k.cli)
	if err != nil {
		return err
	}
	_, err = api.ContainerStop(ctx, id, client.ContainerStopOptions{})
	if errdefs.IsNotFound(err) || client.IsErrConnectionFailed(err) {
		return nil
	}
	return err
}
