package node

import (
	"context"

	"github.com/ovnd/ovnd/api/types"
)

// IPv6 reports whether the running node gives its tasks IPv6 if the machine has it.
func (n *Node) IPv6() bool { return n.tasks.IPv6() }

// SetIPv6 turns IPv6 on or off for the tasks of the running node, without ending them. The next run
// follows Config.NoIPv6 again.
func (n *Node) SetIPv6(ctx context.Context, on bool) types.IPv6Response {
	return n.tasks.SetIPv6(ctx, on)
}
