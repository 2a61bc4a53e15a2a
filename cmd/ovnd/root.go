package main

import (
	"cmp"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/node"
)

func newRootCommand(c *cli) *cobra.Command {
	root := newGroup("ovnd [OPTIONS] COMMAND", "Overlay networks in user space: a rootless Docker Swarm node",
		newUpCommand(c),
		newDownCommand(c),
		newEnableCommand(c),
		newDisableCommand(c),
		newUpgradeCommand(c),
		newStatusCommand(c),
		newDoctorCommand(c),
		newDemoCommand(c),
		newBenchCommand(c),
		newRunCommand(c),
		newInviteCommand(c),
		newGuestCommand(c),
		newAttachCommand(c),
		newPluginCommand(c),
		newProxyCommand(c),
		newForwardCommand(c),
		newExposeCommand(c),
		newNcCommand(c),
		newPingCommand(c),
		newCaptureCommand(c),
		newUICommand(c),
		newEnvCommand(c),
	)
	root.Example = `  ovnd demo                                              # try everything, leave nothing
  ovnd up                                                # start a node and a swarm
  ovnd network create --attachable my_net
  ovnd service create --network my_net -p 8080:80 nginx  # the image nginx, as a service
  ovnd run --network my_net --name a -- sh               # a shell on the network
  ovnd swarm join-token worker                           # how other servers join
  ovnd invite create carol --network my_net              # how a laptop joins`
	cobra.EnableCommandSorting = false
	// `service create --host` is another flag than the global one, which comes first.
	root.TraverseChildren = true
	addDockerCommands(root, c)
	root.AddCommand(newInfoCommand(c))
	addConfigInit(root, c)

	flags := root.PersistentFlags()
	flags.StringVarP(&c.host, "host", "H", "", "Socket of the node to talk to, as unix:///path (env OVND_HOST)")
	flags.StringVar(&c.stateDir, "state-dir", "", "Directory of the node's state (env OVND_STATE_DIR)")
	flags.StringVar(&c.logLevel, "log-level", "info", `Log messages of this level and above ("debug", "info", "warn", "error")`)
	version, commit, _ := node.Build()
	root.Version = version + ", build " + cmp.Or(commit, "unknown")
	root.SetVersionTemplate("ovnd version {{.Version}}\n")
	root.InitDefaultCompletionCmd()
	setUsage(root)
	return root
}
