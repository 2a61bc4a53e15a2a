package images

import (
	"fmt"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model"
)

// Mismatch says how the options of an existing volume differ from those that a mount prescribes. It returns "" if they
// do not.
func (v Volumes) Mismatch(m model.TaskMount) string {
	if !m.New.Prescribes() {
		return ""
	}
	vol, err := v.Get(m.Source)
	if err != nil || vol.Status[volumeOptions] != nil || !m.New.Refuses(vol.Options) {
		return ""
	}
	return fmt.Sprintf("volume %s has %s on this node, but the service asks for %s",
		m.Source, model.VolumeOptionsText(vol.Options), model.VolumeOptionsText(m.New.Options))
}

// checkFirstUse refuses a volume with other options, which a manager misses if it cannot ask this node. If a service
// has used the volume before, it may have its data there: its tasks go on starting, with a health warning.
func (v Volumes) checkFirstUse(m model.TaskMount) error {
	if mismatch := v.Mismatch(m); mismatch != "" && !v.isMarked(m.Source) {
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf(`%s: choose another name, or delete the volume there with "ovnd volume rm %s"`, mismatch, m.Source))
	}
	return nil
}
