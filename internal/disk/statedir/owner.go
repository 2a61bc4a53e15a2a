package statedir

import (
	"encoding/json"
	"os"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// An Owner is the CI job that has started a daemon. The zero value means none.
type Owner struct {
	Job       string
	Exclusive bool // other jobs must not use the daemon
	Shared    bool // another job has used it
}

// ProcessOwner is the owner that [Lock.Sign] records, so that other jobs see it while the daemon is still starting.
// Set it before the daemon starts.
var ProcessOwner Owner

// Owner returns the owner of the running daemon.
func (p Paths) Owner() (o Owner) {
	if text, err := os.ReadFile(Job.In(p.StateDir)); err == nil {
		if _, running := p.Running(); running {
			_ = json.Unmarshal(text, &o) // a damaged file names none
		}
	}
	return o
}

// SetOwner records the owner of the running daemon.
func (p Paths) SetOwner(o Owner) error {
	if o.Job == "" {
		_ = os.Remove(Job.In(p.StateDir)) // there is rarely one
		return nil
	}
	text, _ := json.Marshal(o) // it has only plain types
	return atomicfile.Write(Job.In(p.StateDir), text)
}
