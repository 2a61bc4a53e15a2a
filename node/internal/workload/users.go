package workload

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/sandbox"
	rootfs "github.com/ovnd/ovnd/internal/sandbox/container"
)

// usualSetUID are the set-user-ID programs that base images have, whether or not anybody uses them.
var usualSetUID = []string{
	"at", "bbsuid", "chage", "chfn", "chsh", "crontab", "exim4", "expiry", "fusermount", "fusermount3", "gpasswd", "mount", "mount.cifs", "mount.nfs",
	"newgidmap", "newgrp", "newuidmap", "pam_timestamp_check", "passwd", "ping", "ping6", "pkexec", "su", "suexec", "umount", "unix_chkpwd", "userhelper",
}

// emulationFor decides how much of several users a container with one user ID sees. Owners of files make each stat(2)
// slower, so they need the label, or a user other than root with a program such as sudo.
func emulationFor(req *Request, c *sandbox.Container, img *image.Image) (owners.Emulation, error) {
	switch o := req.Container; {
	case c.IDs != nil, o != nil && o.Step != nil:
		return "", nil
	case o != nil && o.FixedIDs:
		return owners.EmulateNone, nil
	}
	value, err := label.Users.Parse(req.Spec.Labels, req.Spec.ServiceLabels, img.Config.Config.Labels)
	asked := owners.Emulation(value)
	if err != nil || asked == owners.EmulateAll || asked == owners.EmulateNone {
		return asked, err
	}
	has := func(capability string) bool { return slices.Contains(c.Confinement.Capabilities, capability) }
	if c.Confinement.Attributes.NoNewPrivileges || !has("SETUID") {
		return owners.EmulateIDs, nil
	}
	if c.User != "" && asked == "" {
		user, _ := layers.LookupUser(c.Root.Layers, c.User) // the shim reports an unknown one
		if user.UID != 0 && hasProgram(c.Root.Layers, isSetUID) && rootfs.CanEmulate() {
			return owners.EmulateAll, nil
		}
	}
	if (has("NET_ADMIN") || has("SYS_ADMIN")) && hasProgram(c.Root.Layers, givesCapabilities) {
		return owners.EmulateIDsInPlace, nil
	}
	return owners.EmulateIDs, nil
}

// hasProgram reports whether an image has a program of a kind, beyond usualSetUID.
func hasProgram(stack []string, isOfKind func(file string, info fs.FileInfo) bool) bool {
	for _, layer := range stack {
		for _, dir := range filepath.SplitList(rootfs.DefaultPath) {
			at, info := layers.Find([]string{layer}, dir)
			if info == nil || !info.IsDir() {
				continue
			}
			entries, _ := os.ReadDir(at) // an unreadable one has no programs for the user
			for _, e := range entries {
				if !e.Type().IsRegular() || slices.Contains(usualSetUID, e.Name()) {
					continue
				}
				if info, err := e.Info(); err != nil || !isOfKind(filepath.Join(at, e.Name()), info) {
					continue
				}
				if file, top := layers.Find(stack, path.Join(dir, e.Name())); top != nil && isOfKind(file, top) {
					return true
				}
			}
		}
	}
	return false
}

func isSetUID(_ string, info fs.FileInfo) bool { return info.Mode()&fs.ModeSetuid != 0 }

func givesCapabilities(file string, info fs.FileInfo) bool {
	_, err := unix.Lgetxattr(file, inode.Capabilities, nil)
	return err == nil || isSetUID(file, info)
}
