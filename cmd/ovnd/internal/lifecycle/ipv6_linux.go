package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/spf13/pflag"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/node/config"
)

// IPv6 changes the source addresses of running applications. So it is on for a new node, and a node from before
// version 0.6 keeps it off. The first start of this version remembers which of these applies, as the option no-ipv6.

// applyIPv6 chooses the default for a node that is about to start. It passes --ipv6 and --no-ipv6 to one that runs,
// and takes them from u.given.
func (u *upCall) applyIPv6(ctx context.Context, cfg *config.Config, foreground bool) error {
	if _, running := u.Paths.Running(); !running {
		if !cfg.Ephemeral {
			u.setDefaultIPv6(cfg, !hasRun(u.Paths) || ranWithIPv6(u.Paths))
		}
		return nil
	}
	if foreground || !slices.Contains(u.Given, startup.NoIPv6Flag) {
		return nil
	}
	err := switchIPv6(ctx, u.CLI, u.Paths, u.Flags, !cfg.NoIPv6)
	if errors.Is(err, ovnd.ErrNoNode) { // it is starting or stopping
		return nil
	}
	u.Given = slices.DeleteFunc(u.Given, func(name string) bool { return name == startup.NoIPv6Flag || name == "ipv6" })
	return err
}

// setDefaultIPv6 remembers a default unless the node has one. It applies to cfg unless an option says otherwise.
func (u *upCall) setDefaultIPv6(cfg *config.Config, on bool) {
	if !rememberDefaultIPv6(u.CLI, u.Paths, on) || u.Flags.Changed(startup.NoIPv6Flag) {
		return
	}
	cfg.NoIPv6 = !on
	if !on {
		tellIPv6StaysOff(u.CLI)
	}
}

// rememberDefaultIPv6 remembers a setting unless the node has one, and reports whether it had none.
func rememberDefaultIPv6(c *cli.CLI, paths statedir.Paths, on bool) (isNew bool) {
	if last, err := background.LoadOptions(paths); err != nil || last[startup.NoIPv6Flag] != nil { // recall reports a damaged file
		return false
	}
	if paths.Prepare() != nil {
		return true // the node says why it cannot start
	}
	if err := rememberIPv6(paths, on); err != nil {
		fmt.Fprintln(c.Err, "WARNING:", err)
	}
	return true
}

func rememberIPv6(paths statedir.Paths, on bool) error {
	values, err := background.LoadOptions(paths)
	if err != nil {
		return err
	}
	values[startup.NoIPv6Flag] = []string{strconv.FormatBool(!on)}
	if err := values.Save(paths); err != nil {
		return fmt.Errorf("the setting for IPv6 is not remembered for the node's next start: %w", err)
	}
	return nil
}

func tellIPv6StaysOff(c *cli.CLI) {
	if _, machineHasIPv6 := netmon.Routes6(); machineHasIPv6 {
		fmt.Fprintf(c.Out, "Tasks stay without IPv6, as before. \"%s up --ipv6\" turns it on.\n", c.Program())
	}
}

// switchIPv6 turns IPv6 on or off in the running node, and remembers that. upFlags are those of `up`.
func switchIPv6(ctx context.Context, c *cli.CLI, paths statedir.Paths, upFlags *pflag.FlagSet, on bool) error {
	api, err := cli.NewClient(paths.APIHost())
	if err != nil {
		return err
	}
	defer api.Close()
	res, err := api.SetIPv6(ctx, on)
	if err != nil {
		return err
	}
	state := "off"
	if on {
		state = "on"
	}
	fmt.Fprintf(c.Out, "IPv6 is %s for new tasks. Running tasks that have changed: %d.\n", state, res.Changed)
	if on && !res.MachineHasIPv6 {
		res.Warnings = append(res.Warnings, "this machine has no IPv6 address or route now, so tasks get no IPv6: run this command again when the machine has IPv6")
	}
	if source := contraryIPv6Option(upFlags, on); source != "" {
		res.Warnings = append(res.Warnings, source+" says the opposite, and will apply again at the node's next start: remove it")
	}
	c.Warn(res.Warnings)
	return rememberIPv6(paths, on)
}

// contraryIPv6Option returns the variable or the line of the configuration file that has the opposite setting, or "".
func contraryIPv6Option(upFlags *pflag.FlagSet, on bool) (source string) {
	source, value := startup.Configured(upFlags, startup.NoIPv6Flag)
	if off, err := strconv.ParseBool(value); err != nil || off != on {
		return ""
	}
	return source
}

// hasRun reports whether a node or guest that was not ephemeral has run in a state directory. All versions
// save the subnet of the gateway bridge.
func hasRun(paths statedir.Paths) bool { return inode.Exists(statedir.Bridge.In(paths.StateDir)) }

// ranWithIPv6 reports whether 0.6 or a later release has run in a state directory. Up to 0.12 none wrote its number there, so this
// looks for a file that 0.6 brought to all members of a swarm, and for a sandbox with a ULA. A guest that was
// stopped has neither.
func ranWithIPv6(paths statedir.Paths) bool {
	if inode.Exists(filepath.Join(statedir.Discovery.In(paths.StateDir), "claim-sequence.json")) {
		return true
	}
	dir := statedir.Sandboxes.In(paths.StateDir)
	records, _ := os.ReadDir(dir) // a node without tasks has none
	return slices.ContainsFunc(records, func(e os.DirEntry) bool {
		record, _ := os.ReadFile(filepath.Join(dir, e.Name())) // it may be a directory
		return bytes.Contains(record, []byte(`"fd6f:766e:6400:`))
	})
}
