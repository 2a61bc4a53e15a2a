package docker

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/docker/cli/cli/streams"
	"github.com/docker/cli/opts"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stack"
	"github.com/ovnd/ovnd/internal/model"
)

// topCommands are Docker's top-level commands that ovnd has, in the order of the help
// text. `info` is ovnd's own, because Docker's runs every plugin of the docker CLI.
var topCommands = []string{
	"network", "node", "swarm", "service", "ps", "exec", "logs", "stop", "kill", "pause", "unpause", "wait", "top", "port", "container",
	"inspect", "events", "version", "image", "builder", "volume", "stack", "config", "secret", "login", "logout",
}

// subcommands lists the subcommands of Docker's groups that ovnd has. A group that is
// missing here is complete.
var subcommands = map[string][]string{
	"image":   {"import", "inspect", "load", "ls", "prune", "pull", "push", "rm", "save", "tag"},
	"builder": {"prune"},
	"system":  {"df", "prune"},
	"network": {"connect", "create", "disconnect", "inspect", "ls", "prune", "rm"},
	"volume":  {"create", "inspect", "ls", "prune", "rm"},
	"swarm":   {"ca", "init", "join", "join-token", "leave", "unlock", "unlock-key", "update"},
}

// hiddenFlags concern registries, Windows and parts of Docker that ovnd lacks. The node
// refuses those that it cannot ignore.
var hiddenFlags = []string{
	"no-resolve-image", "resolve-image", "credential-spec", "isolation",
	"config-only", "config-from", "ipam-driver", "ipam-opt", "aux-address",
	"external-ca", "size",
}

// AddCommands adds Docker's own commands to root, with ovnd's defaults and
// options. They reach the node through a dockerCLI.
func AddCommands(root *cobra.Command, c *cli.CLI) {
	d := newDockerCLI(c)
	cmds := dockerCommands(d, append(slices.Clone(topCommands), "system")...)
	for name, keep := range subcommands {
		removeOthers(cmds[name], keep)
	}
	for _, cmd := range cmds {
		cli.EachCommand(cmd, d.adopt)
	}
	d.adoptService(cmds["service"])
	d.adoptNetwork(cmds["network"])
	d.adoptNode(cmds["node"])
	d.adoptSwarm(cmds["swarm"])
	cmds["volume"].AddCommand(newVolumeMoveCommand(c), newVolumeRestoreCommand(c))
	d.adoptVolume(cmds["volume"])
	keepOutputOnError(cli.Find(cmds["image"], "save"))
	keepOutputOnError(cli.Find(cmds["container"], "export"))
	before(cmds["login"], d.loadConfig)
	before(cmds["logout"], d.loadConfig)
	adoptInspect(cmds["inspect"])
	d.adoptTop(cmds["top"])
	cmds["stack"].SetHelpFunc(nil) // Docker's needs Docker's root command
	d.adoptStack(cmds["stack"])
	d.showReplacements(cli.Find(cmds["stack"], "services"))
	d.bufferLogs(cli.Find(cmds["stack"], "logs"))
	d.adoptVersion(cmds["version"])
	for _, name := range topCommands {
		sortCommands(cmds[name])
		root.AddCommand(cmds[name])
	}
	system := newSystemCommand(c)
	system.AddCommand(cli.Find(cmds["system"], "df"), cli.Find(cmds["system"], "prune"))
	root.AddCommand(NewInfoCommand(c), system)
}

// AddBuild adds ovnd's command build at the places of Docker's.
func AddBuild(root *cobra.Command, newBuild func() *cobra.Command) {
	for _, name := range []string{"image", "builder"} {
		group := cli.Find(root, name)
		group.AddCommand(newBuild())
		sortCommands(group)
	}
	root.AddCommand(newBuild())
}

// adoptService adds ovnd's options and help to `service`.
func (d *dockerCLI) adoptService(service *cobra.Command) {
	d.extendPorts(cli.Find(service, "create"), "")
	d.extendPorts(cli.Find(service, "update"), "-add")
	d.waiter.Adopt(service)
	for _, name := range []string{"create", "update"} {
		before(cli.Find(service, name), setLogDriver)
		before(cli.Find(service, name), d.fixAddresses)
		before(cli.Find(service, name), refuseRepeatedLabels)
	}
	d.showReplacements(cli.Find(service, "ls"))
	d.showRules(cli.Find(service, "inspect"))
	create := cli.Find(service, "create")
	create.Long, create.Example = createHelp, createExample
	addSidecar(create)
}

// fixAddresses passes the addresses of --network and --network-add on as driver options: Docker's client drops them.
func (d *dockerCLI) fixAddresses(cmd *cobra.Command, _ []string) error {
	flag := cmp.Or(cmd.Flags().Lookup("network"), cmd.Flags().Lookup("network-add"))
	networks := flag.Value.(*opts.NetworkOpt).Value()
	for i, n := range networks {
		if n.IPv6Address.IsValid() || n.MacAddress != "" {
			fmt.Fprintf(d.err, "WARNING: --%s %s: ip6 and mac-address have no effect, because a service can choose only its IPv4 address\n", flag.Name, n.Target)
		}
		if !n.IPv4Address.IsValid() {
			continue
		}
		obstacle, err := stack.FixedAddrObstacle(cmd.Context(), d.client)
		switch {
		case err != nil:
			return err
		case obstacle != "":
			fmt.Fprintf(d.err, "WARNING: --%s %s: the address has no effect: %s\n", flag.Name, n.Target, obstacle)
		default:
			networks[i].DriverOpts = map[string]string{model.OptionFixedAddr: n.IPv4Address.String()}
			maps.Copy(networks[i].DriverOpts, n.DriverOpts)
		}
	}
	return nil
}

const createHelp = `Create a new service.

IMAGE is a container image: of the swarm's nodes (see "ovnd image") or of a registry.
If the registry says that it has no such image, a name without a version means the
nodes' own program. "host/NAME", "host COMMAND" and paths are always programs.
"ovnd/whoami" is built in: a small server that says which task answered.`

const createExample = `  ovnd service create --replicas 5 --network my_net --name web -p 8080:80 nginx
  ovnd service create --network my_net --name who ovnd/whoami
  ovnd service create --network my_net --name files /usr/bin/python3 -m http.server -d /usr/share/doc`

// setLogDriver makes --log-opt reach the node: Docker's client drops these options
// unless --log-driver is given too.
func setLogDriver(cmd *cobra.Command, _ []string) error {
	flags := cmd.Flags()
	if !flags.Changed("log-opt") || flags.Changed("log-driver") {
		return nil
	}
	return flags.Set("log-driver", "json-file")
}

// checkEnvFlags checks the files of --env-file and --label-file.
func (d *dockerCLI) checkEnvFlags(cmd *cobra.Command, _ []string) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		list, ok := f.Value.(*opts.ListOpts)
		namesFiles := f.Name == "env-file" || f.Name == "label-file"
		if !ok || !namesFiles {
			return
		}
		for _, path := range list.GetSlice() {
			if err == nil {
				var warnings []string
				warnings, err = cli.CheckEnvFile(path)
				d.c.Warn(warnings)
			}
		}
	})
	return err
}

// before makes a command run do first, after the hooks that it already has.
func before(cmd *cobra.Command, do func(cmd *cobra.Command, args []string) error) {
	first := cmd.PreRunE
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if first != nil {
			if err := first(cmd, args); err != nil {
				return err
			}
		}
		return do(cmd, args)
	}
}

// removeOthers removes all subcommands except the named ones.
func removeOthers(group *cobra.Command, names []string) {
	for _, cmd := range group.Commands() {
		if !slices.Contains(names, cmd.Name()) {
			group.RemoveCommand(cmd)
		}
	}
}

// sortCommands puts subcommands in the order of the help text.
func sortCommands(group *cobra.Command) {
	sorted := slices.SortedFunc(slices.Values(group.Commands()), func(a, b *cobra.Command) int { return cmp.Compare(a.Name(), b.Name()) })
	group.RemoveCommand(sorted...)
	group.AddCommand(sorted...)
}

// adopt makes one of Docker's commands use this node, and replaces Docker's name in its
// help.
func (d *dockerCLI) adopt(cmd *cobra.Command) {
	own := cmd.PreRunE
	cmd.PreRunE = d.connect
	if own != nil {
		before(cmd, own)
	}
	before(cmd, d.loadCredentials)
	if cmd.Name() == "inspect" {
		before(cmd, d.protectTerminal)
	}
	if cmd.Name() == "logs" {
		d.bufferLogs(cmd)
	}
	if cmd.Flags().Lookup("env-file") != nil {
		before(cmd, d.checkEnvFlags)
	}
	cmd.Hidden = false // DOCKER_HIDE_LEGACY_COMMANDS is about Docker's CLI
	cmd.Use = strings.ReplaceAll(cmd.Use, "docker cp", "ovnd container cp")
	RenameHelp(cmd)
	if names, ok := cmd.Annotations[cli.DockerPaths]; ok {
		cmd.Annotations = maps.Clone(cmd.Annotations)
		cmd.Annotations[cli.DockerPaths] = toOvnd(names)
	}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if slices.Contains(hiddenFlags, f.Name) {
			f.Hidden = true
		}
	})
}

// RenameHelp replaces Docker's name in the help of one of its commands, and sorts the subcommands.
func RenameHelp(cmd *cobra.Command) {
	cmd.Use, cmd.Short, cmd.Long, cmd.Example = toOvnd(cmd.Use), toOvnd(cmd.Short), toOvnd(cmd.Long), toOvnd(cmd.Example)
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Usage = toOvnd(f.Usage) })
	sortCommands(cmd)
}

// dockerNames contains the replacements of toOvnd. Creating it for each text took a tenth
// of the time of every command.
var dockerNames = strings.NewReplacer(
	"docker system events, ", "", "docker system info, ", "", // groups that ovnd lacks
	"docker ", "ovnd ", "Docker objects", "tasks, networks, services and nodes", "driver=bridge", "driver=overlay",
)

// toOvnd replaces Docker's name in help texts.
func toOvnd(text string) string { return dockerNames.Replace(text) }

// renameOutput replaces Docker's name in the output of a command.
func (d *dockerCLI) renameOutput(*cobra.Command, []string) error {
	out := streams.NewOut(toOvndWriter{d.out})
	out.SetIsTerminal(d.out.IsTerminal())
	d.out = out
	return nil
}

// A toOvndWriter replaces Docker's name in the text written through it. Docker's
// commands write whole messages.
type toOvndWriter struct{ w io.Writer }

func (t toOvndWriter) Write(p []byte) (int, error) {
	text := strings.ReplaceAll(cli.InOwnName(string(p)), "the same docker engine version", "the same ovnd version")
	if _, err := io.WriteString(t.w, text); err != nil {
		return 0, err
	}
	return len(p), nil
}
