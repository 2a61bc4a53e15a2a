package lab

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// OwnResolvConf creates an empty file in dir and returns its path. Processes from [Host.Start] and [Host.Launch] have
// it as /etc/resolv.conf, and their C library uses no other service for names. Change the file in place.
func (h *Host) OwnResolvConf(tb Skipper, dir string) (path string) {
	tb.Helper()
	if _, err := os.Stat("/etc/resolv.conf"); err != nil {
		Lacking(tb, "%v", err)
	}
	cover := func(name, content string) error {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			return err
		}
		if err := unix.Mount(filepath.Join(dir, name), "/etc/"+name, "", unix.MS_BIND, ""); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	done := make(chan error)
	h.spawn <- func() {
		err := unix.Unshare(unix.CLONE_NEWNS) // for the thread that starts the host's processes
		if err == nil {
			err = errors.Join(cover("resolv.conf", ""), cover("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n"))
		}
		done <- err
	}
	h.must("cover resolv.conf", <-done)
	return filepath.Join(dir, "resolv.conf")
}
