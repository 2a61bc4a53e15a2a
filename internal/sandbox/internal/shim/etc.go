package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// systemd-resolved, NetworkManager and editors replace files of /etc, and the kernel then detaches the mounts on the
// old files in all namespaces. So a sandbox has its own /etc, with its own files for names, mounts of the machine's
// directories, and links to the machine's other files.

// stageEtc gives the sandbox its files in /etc. It returns the directory that now is /etc, or "" if that stays the machine's.
func stageEtc(cfg *config) (private string, err error) {
	files := etcFiles(&cfg.Spec)
	shared := cfg.Root && cfg.Task == nil // a command of root may add files to /etc, which must not get lost
	for name := range files {
		_, err := os.Lstat(filepath.Join("/etc", name))
		shared = shared && err == nil
	}
	if shared {
		return "", mountEtcFiles(files)
	}
	private = filepath.Join(staging, "etc")
	if err := privateEtc(private, files); err != nil {
		return "", fmt.Errorf("make a private /etc: %w", err)
	}
	return private, nil
}

// etcFiles returns the sandbox's own files by their names in /etc.
func etcFiles(s *model.Spec) map[string][]byte {
	files := map[string][]byte{"hosts": hostsFile(s)}
	if s.ResolvConf != nil {
		files["resolv.conf"] = s.ResolvConf
		if b, err := os.ReadFile("/etc/nsswitch.conf"); err == nil {
			files["nsswitch.conf"] = namesByDNS(b)
		}
	}
	return files
}

// mountEtcFiles mounts files over the machine's files in /etc. It covers a symbolic link, whose target may then be replaced.
func mountEtcFiles(files map[string][]byte) error {
	for name, content := range files {
		file := filepath.Join(staging, name)
		if err := os.WriteFile(file, content, 0o644); err != nil {
			return err
		}
		source, err := openSource(file)
		if err != nil {
			return err
		}
		err = container.MountLink(source.fd, filepath.Join("/etc", name))
		source.close()
		if err != nil {
			return err
		}
	}
	return nil
}

// privateEtc creates dir with the files and the other entries of /etc, and mounts it there.
func privateEtc(dir string, files map[string][]byte) error {
	entries, err := os.ReadDir("/etc")
	if err := errors.Join(err, os.Mkdir(dir, 0o755)); err != nil {
		return err
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o644); err != nil {
			return err
		}
	}
	for _, e := range entries {
		if _, own := files[e.Name()]; own || e.Name() == hidden {
			continue
		}
		if err := mirrorEtcEntry(dir, e); err != nil && !errors.Is(err, fs.ErrNotExist) { // removed meanwhile
			return err
		}
	}
	return coverWith("/etc", dir)
}

func mirrorEtcEntry(dir string, e fs.DirEntry) error {
	if !e.IsDir() {
		return linkOriginal("/etc", dir, hidden, e)
	}
	// Behind a link, the directory's relative links would lead elsewhere.
	to := filepath.Join(dir, e.Name())
	if err := os.Mkdir(to, 0o755); err != nil {
		return err
	}
	return mount(filepath.Join("/etc", e.Name()), to, "", unix.MS_BIND|unix.MS_REC, "")
}
