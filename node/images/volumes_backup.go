package images

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// volumeService is an empty file in the directory of a volume that a task of a service has used.
const volumeService = "service"

// Dir returns the directory that has a subdirectory for each volume.
func (v Volumes) Dir() string { return v.dir }

// Named returns the sorted names of the volumes that are not anonymous.
func (v Volumes) Named() (names []string, err error) {
	list, err := v.list()
	for i := range list {
		if _, anonymous := list[i].Labels[anonymousLabel]; !anonymous {
			names = append(names, list[i].Name)
		}
	}
	return names, err
}

// Has reports whether a volume exists, even if it is damaged.
func (v Volumes) Has(name string) bool {
	_, err := os.Lstat(filepath.Join(v.dir, name))
	return VolumeName.MatchString(name) && !errors.Is(err, fs.ErrNotExist)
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
	if err := os.WriteFile(filepath.Join(dir, volumeService), nil, 0o600); err != nil {
		return err
	}
	return os.Chtimes(dir, time.Time{}, info.ModTime()) // the time of the volume's creation
}

func (v Volumes) isMarked(name string) bool {
	_, err := os.Stat(filepath.Join(v.dir, name, volumeService))
	return err == nil
}

// OfServices returns the sorted names of the volumes that MarkService has marked. It leaves out those with
// options, which have no files of their own.
func (v Volumes) OfServices() (names []string, err error) {
	list, err := v.list()
	for i := range list {
		if len(list[i].Options) == 0 && v.isMarked(list[i].Name) {
			names = append(names, list[i].Name)
		}
	}
	return names, err
}

// anonymousLabel is Docker's label for a volume whose name the engine has chosen.
const anonymousLabel = "com.docker.volume.anonymous"
