package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	dockerclient "github.com/moby/moby/client"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/config"
)

const (
	// otherStartTimeout limits the wait for a node that another command is starting.
	otherStartTimeout  = time.Minute
	otherStartInterval = 20 * time.Millisecond
)

// Client returns a client of Docker's API. Unless the user has named a node, it first makes sure that one runs.
func Client(ctx context.Context, c *cli.CLI) (*dockerclient.Client, error) {
	if !c.HostGiven() {
		if err := needNode(ctx, c); err != nil {
			return nil, err
		}
		if paths, err := c.Paths(); err == nil && paths.StateDir == statedir.Default() {
			cli.NoteSharedUse()
		}
	}
	return dockerapi.Client(c)
}

// needNode returns when a node runs in the state directory. If none does, it starts a private one and says so. It refuses
// to start a guest, or a node that other machines have reached before.
func needNode(ctx context.Context, c *cli.CLI) error {
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	if _, running := paths.Running(); !running {
		err = startPrivate(ctx, c, paths)
		paths, _ = c.Paths() // `up` may have entered or left the directory of a CI job
		if _, running := paths.Running(); err == nil || !running {
			return err
		}
	}
	return restartIfFixed(ctx, c, paths, awaitOtherStart(ctx, paths))
}

// restartIfFixed restarts a private node that cannot run containers, if this machine allows them by now. A node cannot
// find that out itself, because an AppArmor profile applies only to new processes. Other nodes ask for a restart in their errors.
func restartIfFixed(ctx context.Context, c *cli.CLI, paths statedir.Paths, s types.Status) error {
	if s.TUN.NoContainers == "" || !background.RunsThisProgramWith(paths, "--"+startup.PrivateFlag) || sandbox.CheckContainers(ctx) != nil {
		return nil
	}
	fmt.Fprintln(c.Err, "Restarting the node, because this machine allows containers now.")
	_, err := background.Upgrade(ctx, paths, true, func(types.Status) { saveFlows(ctx, paths) })
	return err
}

func startPrivate(ctx context.Context, c *cli.CLI, paths statedir.Paths) error {
	if addr := statedir.ReachableAddr(paths.SwarmDir()); addr.IsValid() {
		return fmt.Errorf(`this machine's node is stopped, and other machines can reach it when it runs (%s): start it with "%s up"`, addr, c.Program())
	}
	if startup.HasGuest(paths) {
		return fmt.Errorf("%s belongs to a guest, which runs no containers: set OVND_STATE_DIR to another directory", paths.StateDir)
	}
	// The node must not be a child of this command: Jenkins kills the children of a cancelled job's processes.
	child := exec.CommandContext(ctx, tokenarg.OwnProgram(), "up", "--"+startup.PrivateFlag)
	child.Cancel = func() error { return child.Process.Signal(os.Interrupt) }
	child.Args[0] = "ovnd" // this process may be called docker
	if c.StateDirOrEnv() != "" {
		child.Args = append(child.Args, "--state-dir", paths.StateDir)
	}
	child.Env = localswarm.WithoutVariables(os.Environ(), tokenarg.JoinEnvs...)
	output, err := child.CombinedOutput()
	if err != nil {
		return fmt.Errorf("no node is running, and none could be started: %s", cmp.Or(strings.TrimSpace(string(output)), err.Error()))
	}
	fmt.Fprintf(c.Err, "Started a node that listens on loopback alone. \"%s down\" stops it.\n%s", c.Program(), output)
	if paths, err = c.Paths(); err != nil {
		return err
	}
	if s, _ := background.Status(ctx, paths); s.TUN.NoContainers != "" { // before Compose pulls images in vain
		c.Warn([]string{"container images cannot run: " + s.TUN.NoContainers})
	}
	c.TellHealth(ctx, paths.APIHost())
	return nil
}

// awaitOtherStart waits until the process that holds the state directory answers or ends, and returns its status.
// The caller's next request reports any problem.
func awaitOtherStart(ctx context.Context, paths statedir.Paths) types.Status {
	ctx, cancel := context.WithTimeout(ctx, otherStartTimeout)
	defer cancel()
	for {
		status, err := background.Status(ctx, paths)
		_, running := paths.Running()
		if !errors.Is(err, ovnd.ErrNoNode) || !running || !backoff.Sleep(ctx, otherStartInterval) {
			return status
		}
	}
}

// makePrivate limits a node to loopback. One that has a swarm keeps its address, which needNode has checked. A new one
// passes over the addresses of other users' nodes.
func makePrivate(cfg *config.Config, paths statedir.Paths) error {
	cfg.AdvertiseAddr, cfg.AdvertiseName, cfg.AdvertiseInterface = netip.AddrPort{}, "", false
	first := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	cfg.PublishAddrs = nil
	if cli.IsJob() {
		// Jobs that start together would all find the same address free. And a job must get an error if another has its
		// port on localhost, or its tests would reach that job's server.
		first, cfg.PublishAddrs = localswarm.RandomLoopback(), []netip.Addr{first, netip.IPv6Loopback()}
	}
	if cfg.Ephemeral || !config.Paths(paths).HasSwarm() {
		free, err := localswarm.DefaultPorts.Addrs(first, 1)
		if err != nil {
			return fmt.Errorf(`%w. "ovnd test" needs none of them`, err)
		}
		cfg.AdvertiseAddr = netip.AddrPortFrom(free[0], 0)
	}
	cfg.ListenAddr, cfg.DataPathAddr, cfg.NoPortMapping = netip.AddrPort{}, netip.Addr{}, true
	cfg.DNSAddr, cfg.ProxyAddr, cfg.ProxyNetworks = netip.AddrPort{}, "", nil
	return nil
}

// startOnLoopback starts the new swarm of a CI job again, after another node had the default ports. If the user has chosen
// an address, or the node joins a swarm, it returns inUse.
func (u *upCall) startOnLoopback(ctx context.Context, cfg *config.Config, inUse error) error {
	if !statedir.IsJobDir(u.Paths.StateDir) || cfg.JoinToken != "" || slices.ContainsFunc([]string{"advertise-addr", "listen-addr", "data-path-addr"}, u.Flags.Changed) {
		return inUse
	}
	u.CLI.Args = append(u.CLI.Args, "--advertise-addr="+localswarm.RandomLoopback().String())
	if len(cfg.PublishAddrs) == 0 {
		u.CLI.Args = append(u.CLI.Args, "--publish-addr=127.0.0.1", "--publish-addr=::1") // see makePrivate
	}
	err := u.Start(ctx, false)
	if err == nil {
		u.CLI.Warn([]string{"another node of this machine has the swarm's ports, so this job's node listens on loopback alone"})
	}
	return err
}

// tellOwnNode warns a CI job that its commands no longer reach the shared node.
func tellOwnNode(c *cli.CLI, own statedir.Paths) {
	if _, running := (statedir.Paths{StateDir: statedir.Default()}).Running(); running && statedir.IsJobDir(own.StateDir) {
		c.Warn([]string{"this job now has a node of its own, without the images and services of the node that was running. To use that node, leave out --ephemeral"})
	}
}
