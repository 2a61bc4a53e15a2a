package workload

import (
	"cmp"
	"context"
	"errors"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/budget"
)

// checkRoom returns a [model.ShortageError] if the node lacks the descriptors or the disk space for another task.
func (r *Runner) checkRoom() error {
	if err := cmp.Or(budget.Task.AdmitNext(), r.cfg.Folders.Disk.Check()); err != nil {
		return model.ShortageError{Err: err}
	}
	return nil
}

// blameShortage returns a [model.ShortageError] in place of an error of a task's start that is not the task's
// fault, and otherwise err. ENOSPC alone does not tell: an image may be larger than the disk, and a machine
// without user namespaces answers with it too.
func (r *Runner) blameShortage(ctx context.Context, err error) error {
	switch {
	case err == nil, ctx.Err() != nil, errors.As(err, new(model.ShortageError)):
		return err
	case budget.IsShortage(err):
		return model.ShortageError{Err: err}
	}
	return cmp.Or(r.checkRoom(), err)
}
