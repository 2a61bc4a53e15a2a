package cli

import (
	"fmt"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cijob"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// isOtherJob reports whether this process is in a CI job, and another job has started the daemon. A person may do anything.
func isOtherJob(o statedir.Owner) bool {
	job := cijob.Current()
	return job != "" && o.Job != "" && o.Job != job
}

func otherJobError(paths statedir.Paths, whose string) error {
	pid, _ := paths.Running()
	return fmt.Errorf(`the guest or node in %s %s: set OVND_STATE_DIR to a different directory in each job. `+
		`If no job needs that one any more, stop it with "kill %d"`, paths.StateDir, whose, pid)
}

// CheckUse returns an error if the running daemon is only for another CI job.
func CheckUse(paths statedir.Paths) error {
	if paths.Owner().Exclusive {
		return CheckStop(paths)
	}
	return nil
}

// CheckStop returns an error if this CI job must not stop or replace the running daemon, because another job may need it.
func CheckStop(paths statedir.Paths) error {
	switch o := paths.Owner(); {
	case isOtherJob(o):
		return otherJobError(paths, "belongs to another CI job ("+o.Job+")")
	case o.Shared && cijob.Current() != "":
		return otherJobError(paths, "is used by other CI jobs too")
	}
	return nil
}

// Share is CheckUse, and then keeps the job that has started the daemon from stopping it.
func Share(paths statedir.Paths) error {
	o := paths.Owner()
	if o.Exclusive || o.Shared || !isOtherJob(o) {
		return CheckUse(paths)
	}
	o.Shared = true
	_ = paths.SetOwner(o) // a third job may be writing the same, and commands have to work on a full disk
	return nil
}

// SkipsDown reports whether `down` has to leave the daemon to other jobs, and says so. That is no failure: the clean-up
// of a job also runs after its `up` was refused.
func (c *CLI) SkipsDown(paths statedir.Paths) bool {
	err := CheckStop(paths)
	if err != nil {
		fmt.Fprintf(c.Err, "Nothing was stopped, because %v.\n", err)
	}
	return err != nil
}
