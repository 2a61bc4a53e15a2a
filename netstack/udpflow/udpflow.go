// Package udpflow keeps the released names of the table of UDP flows.
//
// Deprecated: Inside this module, use internal/udp/udpflow. Other programs have no replacement; these
// names keep working for them.
//
//nolint:revive // internal/udp/udpflow describes each name
package udpflow

import "github.com/ovnd/ovnd/internal/udp/udpflow"

// Types of the table.
type (
	Activity                    = udpflow.Activity
	Config[K comparable]        = udpflow.Config[K]
	Flow                        = udpflow.Flow
	Table[K comparable, F Flow] = udpflow.Table[K, F]
)

// Errors of the table.
var (
	ErrClosed = udpflow.ErrClosed
	ErrFull   = udpflow.ErrFull
)

// NewTable returns an empty table.
func NewTable[K comparable, F Flow](cfg Config[K]) *Table[K, F] { return udpflow.NewTable[K, F](cfg) }

// Share returns the part of a limit that one client may use.
func Share(limit int) int { return udpflow.Share(limit) }
