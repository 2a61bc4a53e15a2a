// Package docs gives programs what the documentation says.
package docs

import (
	"slices"
	"strings"

	"github.com/ovnd/ovnd/dataplane/drops"
)

// A DropReason explains why packets were dropped.
type DropReason struct {
	Cause  string `json:"cause"`
	Remedy string `json:"remedy"`
}

// DropReasons explains dropped packets and refused handshakes, by reason, as plain text.
// If both have a reason of the same name, it has the packets' meaning.
func DropReasons() map[string]DropReason {
	reasons := make(map[string]DropReason)
	for _, e := range slices.Concat(drops.HandshakeHelp, drops.PacketHelp) {
		for name := range strings.FieldsSeq(e.Reasons) {
			reasons[name] = DropReason{Cause: e.Cause, Remedy: e.Remedy}
		}
	}
	return reasons
}
