package model

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// TestCommand is the name of the command of `ovnd test`.
	TestCommand = "test"
	// TestStack is the name of the stack of its Compose files.
	TestStack = "test"
)

// A TestRun has the settings of a node that `ovnd test` has started. Other nodes have the zero value.
type TestRun struct {
	// ImageCache is the image store, which the node shares with those of other runs.
	ImageCache string
	// GossipPort replaces the default port, which another program may have on all addresses.
	GossipPort uint16
	// Egress is the value of --egress, which holds for containers without a list of their own. Nil: none.
	Egress *string
	// PodNetwork keeps [TestCommand] in the network namespace of a pod without TUN, whose other containers it may need.
	PodNetwork bool
	// Isolated is set by the node if the machine allows namespaces. Published ports then listen in
	// the namespace of [TestCommand], and not on the machine.
	Isolated bool
}

// Active reports whether the node belongs to a run of `ovnd test`.
func (t TestRun) Active() bool { return t.ImageCache != "" }

// A NetworkAddr is an address on a network.
type NetworkAddr struct {
	NetworkID string
	Addr      netip.Addr
}

// A PublishedPort is a published port with the addresses to which it leads, one on each network: the VIPs
// of a service, or in host mode the addresses of a task.
type PublishedPort struct {
	directory.Port
	Servers []NetworkAddr
}

// RunningTasks has the addresses and published ports of the tasks that run in a swarm.
type RunningTasks struct {
	Addrs []NetworkAddr
	Ports []PublishedPort // a port of several tasks occurs several times, that of the lowest slot first
}

// VariableOf returns the environment variable of an option of `ovnd up`.
func VariableOf(option string) string {
	return "OVND_" + strings.ToUpper(strings.ReplaceAll(option, "-", "_"))
}

// RestartWith returns the advice to give the node an option of `ovnd up`. The user may meet it under `ovnd test`,
// which has no such flags, but passes some variables to its nodes.
func RestartWith(option, value string) string {
	return fmt.Sprintf(`run "ovnd down" and "ovnd up --%s %s", or set %s=%[2]s for "ovnd test"`, option, value, VariableOf(option))
}
