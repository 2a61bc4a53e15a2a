package sys

import (
	"fmt"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// RemountNosuid remounts each mount that can be reached.
func RemountNosuid() error {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return fmt.Errorf("list mounts: %w", err)
	}
	for _, m := range mounts {
		flags := uintptr(unix.MS_REMOUNT | unix.MS_BIND | unix.MS_NOSUID)
		for opt := range strings.SplitSeq(m.Options, ",") {
			flags |= lockedFlags[opt]
		}
		// Fails for covered or locked mounts, which stay unchanged.
		_ = unix.Mount("", m.Mountpoint, "", flags, "")
	}
	return nil
}

// lockedFlags are the flags that a remount in a user namespace must not clear,
// mount_namespaces(7).
var lockedFlags = map[string]uintptr{
	"ro": unix.MS_RDONLY, "nodev": unix.MS_NODEV, "noexec": unix.MS_NOEXEC,
	"noatime": unix.MS_NOATIME, "nodiratime": unix.MS_NODIRATIME, "relatime": unix.MS_RELATIME,
}
