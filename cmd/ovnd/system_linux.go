package main

import (
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/benchmark"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/builds"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/lifecycle"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/sandboxed"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/test"
	"github.com/ovnd/ovnd/internal/build"
)

func newSystemCommands(c *cli.CLI) systemCommands {
	if c.GuestOnly() {
		return newGuestOnlyCommands(c)
	}
	return systemCommands{
		up: lifecycle.NewUpCommand(c), down: lifecycle.NewDownCommand(c), enable: lifecycle.NewEnableCommand(c), disable: lifecycle.NewDisableCommand(c),
		upgrade: lifecycle.NewUpgradeCommand(c), doctor: lifecycle.NewDoctorCommand(c), demo: test.NewDemoCommand(c), bench: benchmark.NewBenchCommand(c),
		compose: compose.NewComposeCommand(c), test: test.NewTestCommand(c), attach: sandboxed.NewAttachCommand(c), plugin: sandboxed.NewPluginCommand(c),
		uninstall: lifecycle.NewUninstallCommand(c), startRun: sandboxed.Start, leaveStopped: lifecycle.LeaveStopped,
		newBuild: func() *cobra.Command { return builds.NewBuildCommand(c) },
		startNode: func(cmd *cobra.Command, _ []string) error {
			_, err := lifecycle.Client(cmd.Context(), c)
			return err
		},
		example: `  ovnd demo                                              # try everything, leave nothing
  ovnd compose up -d                                     # Docker Compose, without Docker
  ovnd test -- make test                                 # a swarm for one test run
  ovnd up                                                # start a node and a swarm
  ovnd network create --attachable my_net
  ovnd service create --network my_net -p 8080:80 nginx  # the image nginx, as a service
  ovnd run --network my_net --name a -- sh               # a shell on the network
  ovnd swarm join-token worker                           # how other servers join
  ovnd invite create carol --network my_net              # how a laptop joins`,
	}
}

func init() { build.RegisterCodec() }
