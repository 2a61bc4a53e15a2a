package inode

import "golang.org/x/sys/unix"

// AtimeFlags returns the flags of mount(2) that treat access times as the mount at path does. In a user namespace, a new
// /proc or /sys must have those of the present one.
func AtimeFlags(path string) uintptr {
	var st unix.Statfs_t
	if unix.Statfs(path, &st) != nil {
		return 0
	}
	flags := uintptr(st.Flags) & (unix.MS_NOATIME | unix.MS_NODIRATIME)
	if st.Flags&(unix.ST_NOATIME|unix.ST_RELATIME) == 0 {
		flags |= unix.MS_STRICTATIME
	}
	return flags
}
