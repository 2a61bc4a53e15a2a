package images

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
)

// volumeService is an empty file in the directory of a volume that a task of a service has used.
const volumeService = "service"

// Dir returns the directory that has a subdirectory for each volume.
func (v Volumes) Dir() string { return v.dir }

// Named returns the sorted names of the volumes that are not anonymous.
func (v Volumes) Named() (names []string, err error) {
	return v.namesIf(func(name string) bool {
		vol, err := v.Get(name)
		if err != nil {
			return true // its labels cannot be read, but perhaps its files
		}
		_, anonymous := vol.Labels[anonymousLabel]
		return !anonymous
	})
}

// namesIf returns the sorted names of some volumes. Unlike list, it includes unreadable ones.
func (v Volumes) namesIf(wanted func(name string) bool) (names []string, err error) {
	entries, err := os.ReadDir(v.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries {
		if v.Has(e.Name()) && wanted(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// HasOptions reports whether a volume is a tmpfs or a directory of the machine.
func (v Volumes) HasOptions(name string) bool {
	_, err := os.Lstat(filepath.Join(v.dir, name, volumeOptions))
	return err == nil
}

// Has reports whether a volume exists, even if it is damaged.
func (v Volumes) Has(name string) bool {
	return model.IsVolumeName(name) && statedir.IsVolume(filepath.Join(v.dir, name))
}

// MarkService records that a task of a service uses a volume, if that exists. The managers may then back it up.
func (v Volumes) MarkService(name string) error {
	dir := filepath.Join(v.dir, name)
	if !v.Has(name) || v.isMarked(name) {
		return nil
	}
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(dir, volumeService), nil); err != nil {
		return err
	}
	return os.Chtimes(dir, time.Time{}, info.ModTime()) // the time of the volume's creation
}

func (v Volumes) isMarked(name string) bool {
	_, err := os.Stat(filepath.Join(v.dir, name, volumeService))
	return err == nil
}

// OfServices returns the sorted names of the volumes that MarkService has marked. It leaves out those with
// options, which have no files of their own, and the empty volumes of slots, which come and go.
func (v Volumes) OfServices() (names []string, err error) {
	return v.namesIf(func(name string) bool { return v.isMarked(name) && !v.HasOptions(name) && !v.IsEmptySlotVolume(name) })
}

// anonymousLabel is Docker's label for a volume whose name the engine has chosen.
const anonymousLabel = "com.docker.volume.anonymous"

// IsOfService implements volumecopy.Volumes.
func (v Volumes) IsOfService(name string) bool { return v.describe(name).OfService }
