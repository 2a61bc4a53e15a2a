package lifecycle

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/netplugin"
	"github.com/ovnd/ovnd/node"
	"github.com/ovnd/ovnd/node/config"
)

// uninstallStopTimeout is how long a node may take to answer the request to stop.
const uninstallStopTimeout = 10 * time.Second

// NewUninstallCommand returns `uninstall`.
func NewUninstallCommand(c *cli.CLI) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:        "uninstall [OPTIONS]",
		Short:      "Stop this user's nodes, and delete all that ovnd has stored",
		SuggestFor: []string{"reset", "purge"},
		Long: `List what ovnd has stored for this user, ask, and delete it: the nodes with their
keys, images, containers and volumes, their systemd units, the image cache of
"ovnd test", the configuration, and the files of "ovnd plugin install". Running
nodes are stopped, but the command refuses while "ovnd test" runs. The program
itself stays.

With --state-dir or OVND_STATE_DIR it deletes only that node; an empty value is
an error. Files that are not ovnd's stay. The command follows no link, and
leaves mounted directories alone.`,
		Example: `  ovnd uninstall
  ovnd --state-dir ~/n2 uninstall --force    # one node, without a question`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if c.HostGiven() {
				return errors.New(`"ovnd uninstall" deletes files of this machine: leave out --host and OVND_HOST`)
			}
			u, err := planUninstall(c)
			if err != nil {
				return err
			}
			return u.run(cmd.Context(), force)
		},
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "Do not prompt for confirmation")
	return cmd
}

// An uninstall is what `ovnd uninstall` has found.
type uninstall struct {
	c       *cli.CLI
	nodes   []storedNode
	units   []*background.Unit
	engines []string // with files of `ovnd plugin install`
	shared  []storedDir
}

func planUninstall(c *cli.CLI) (*uninstall, error) {
	u := &uninstall{c: c}
	chosen, err := chosenStateDir(c)
	if err != nil {
		return nil, err
	}
	u.nodes = slices.DeleteFunc(storedNodes(chosen), func(n storedNode) bool { return chosen == "" && staysForOtherJob(c, n.Paths) })
	configDir, configHome := startup.ConfigDirs()
	stateDirs := []string{chosen} // a unit may be older than its node
	for _, n := range u.nodes {
		if err := statedir.CheckVersion(n.Paths.StateDir); err != nil { // this program would not know all of its files
			return nil, fmt.Errorf("nothing was deleted: %w", err)
		}
		if n.Paths.StateDir != chosen {
			stateDirs = append(stateDirs, n.Paths.StateDir)
		}
	}
	for _, dir := range stateDirs {
		if unit := background.NewUnit(configHome, dir); configHome != "" && inode.Exists(unit.Path) {
			u.units = append(u.units, unit)
		}
	}
	if chosen != "" {
		return u, nil
	}
	if localswarm.IsCacheInUse() || slices.ContainsFunc(stateDirs, localswarm.IsTestNode) {
		return nil, errors.New(`nothing was deleted, because "ovnd test" is running, and its containers need the image cache: wait for its end, or delete only one node with --state-dir`)
	}
	for _, engine := range netplugin.Engines() {
		if configDir != "" && inode.Exists(configDir+"/plugins/"+engine) {
			u.engines = append(u.engines, engine)
		}
	}
	u.shared = sharedDirs(configDir)
	return u, nil
}

// staysForOtherJob reports whether this CI job has to leave a guest or node to the job that owns it, and says so.
func staysForOtherJob(c *cli.CLI, paths statedir.Paths) bool {
	_, running := paths.Running()
	stays := running && cli.IsJob() && statedir.IsJobDir(paths.StateDir) && paths.StateDir != cli.JobDir() && !cli.IsJobLeftBehind(paths.StateDir)
	if stays {
		fmt.Fprintf(c.Err, "%s stays, because another CI job uses it.\n", paths.StateDir)
	}
	return stays
}

func (u *uninstall) run(ctx context.Context, force bool) error {
	if len(u.nodes)+len(u.units)+len(u.shared) == 0 {
		fmt.Fprintln(u.c.Out, "ovnd has stored nothing here.")
		return nil
	}
	u.list()
	if !force {
		fmt.Fprint(u.c.Out, "Delete all of this? [y/N] ")
		answer, _ := bufio.NewReader(u.c.In).ReadString('\n') // no answer means no
		if answer = strings.ToLower(strings.TrimSpace(answer)); answer != "y" && answer != "yes" {
			return errors.New(`nothing was deleted: answer "y", or add --force`)
		}
	}
	// All nodes stop first. They may share the cache, and a node that runs writes its files again.
	if err := u.stop(ctx); err != nil {
		return fmt.Errorf("no directory was deleted: %w", err)
	}
	if err := u.remove(); err != nil {
		return fmt.Errorf("some files are left:\n%w", err)
	}
	fmt.Fprintln(u.c.Out, "Deleted. The program itself is still installed.")
	return nil
}

// list prints what run deletes.
func (u *uninstall) list() {
	w := u.c.Out
	for _, n := range u.nodes {
		fmt.Fprintf(w, "The node of %s%s:\n", n.Paths.StateDir, describeStored(n.Paths))
		for _, dir := range n.Dirs {
			fmt.Fprintln(w, "  "+dir.String())
		}
		for _, volume := range n.Volumes() {
			fmt.Fprintln(w, "  volume "+volume)
		}
	}
	for _, unit := range u.units {
		fmt.Fprintln(w, "The systemd unit "+unit.Path)
	}
	for _, engine := range u.engines {
		fmt.Fprintf(w, "The files of \"ovnd plugin install %s\"\n", engine)
	}
	for _, dir := range u.shared {
		fmt.Fprintln(w, dir.String())
	}
}

// describeStored returns what a user should know before a node is deleted, as a clause or "".
func describeStored(paths statedir.Paths) (text string) {
	if _, running := paths.Running(); running {
		text = ", which runs"
	}
	if statedir.HasRaftLog(paths.SwarmDir()) && statedir.ReachableAddr(paths.SwarmDir()).IsValid() {
		text += ` (a manager: if its swarm has other nodes, "ovnd node demote" it first)`
	}
	return text
}

// stop ends the nodes, and the sandboxes that killed nodes have left.
func (u *uninstall) stop(ctx context.Context) error {
	for _, unit := range u.units {
		if _, err := unit.Disable(ctx); err != nil {
			return fmt.Errorf("%w: if this user has no systemd, delete %s yourself", err, unit.Path)
		}
	}
	for _, n := range u.nodes {
		asking, cancel := context.WithTimeout(ctx, uninstallStopTimeout)
		err := background.StopAt(asking, n.Paths.APIHost(), u.c.Err)
		cancel()
		if err != nil {
			err = background.StopBySignal(n.Paths) // it has lost its socket, hangs, or does not run
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if _, running := n.Paths.Running(); running {
			return fmt.Errorf(`the node of %s runs on another machine or in a container: stop it there with "ovnd down"`, n.Paths.StateDir)
		}
		if _, err := node.CleanUp(config.Paths(n.Paths), false); err != nil {
			fmt.Fprintf(u.c.Err, "WARNING: containers that the node of %s has left may still run: %v\n", n.Paths.StateDir, err)
		}
	}
	return nil
}

func (u *uninstall) remove() (err error) {
	for _, engine := range u.engines { // before the configuration, which has the lists of their files
		_, wrong := netplugin.Remove(engine)
		err = errors.Join(err, wrong)
	}
	for _, n := range u.nodes {
		err = errors.Join(err, n.Remove())
	}
	if err != nil { // the next call needs the list of nodes
		return err
	}
	for _, dir := range u.shared {
		err = errors.Join(err, dir.Remove())
	}
	return err
}
