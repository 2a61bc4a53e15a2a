package directory

import (
	"crypto/rand"
	"strings"
)

// ovndName is the prefix of the gossip names of ovnd's nodes. Docker's names consist of
// hexadecimal digits.
const ovndName = "ovnd"

// NewName returns a new gossip name, as long as Docker's. As in libnetwork, a node uses
// a new name after each start, so that old messages cannot be confused with new ones.
func NewName() string { return ovndName + strings.ToLower(rand.Text()[:8]) }

// IsDocker reports whether a gossip name belongs to a Docker node. An unknown name, "",
// counts as a node of ovnd.
func IsDocker(name string) bool { return name != "" && !strings.HasPrefix(name, ovndName) }
