package main

func newSystemCommands(c *cli) systemCommands {
	if guestOnly() {
		return newGuestOnlyCommands(c)
	}
	return systemCommands{
		up: newUpCommand(c), down: newDownCommand(c), enable: newEnableCommand(c), disable: newDisableCommand(c),
		upgrade: newUpgradeCommand(c), doctor: newDoctorCommand(c), demo: newDemoCommand(c), bench: newBenchCommand(c),
		attach: newAttachCommand(c), plugin: newPluginCommand(c),
		example: `  ovnd demo                                              # try everything, leave nothing
  ovnd up                                                # start a node and a swarm
  ovnd network create --attachable my_net
  ovnd service create --network my_net -p 8080:80 nginx  # the image nginx, as a service
  ovnd run --network my_net --name a -- sh               # a shell on the network
  ovnd swarm join-token worker                           # how other servers join
  ovnd invite create carol --network my_net              # how a laptop joins`,
	}
}
