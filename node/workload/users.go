package workload

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/internal/imagefs/layers"
	"github.com/ovnd/ovnd/internal/imagefs/owners"
	"github.com/ovnd/ovnd/sandbox"
	rootfs "github.com/ovnd/ovnd/sandbox/container"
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
	if asked, err := owners.EmulationOf(req.Spec.Labels, req.Spec.ServiceLabels, img.Config.Config.Labels); asked != "" || err != nil {
		return asked, err
	}
	mayGain := !c.Confinement.Attributes.NoNewPrivileges && slices.Contains(c.Confinement.Capabilities, "SETUID")
	if c.User == "" || !mayGain {
		return owners.EmulateIDs, nil
	}
	user, _ := layers.LookupUser(c.Root.Layers, c.User) // the shim reports an unknown one
	if user.UID != 0 && hasSetUIDProgram(c.Root.Layers) && rootfs.CanEmulate() {
		return owners.EmulateAll, nil
	}
	return owners.EmulateIDs, nil
}

// hasSetUIDProgram reports whether an image has a set-user-ID program beyond the usual ones.
func hasSetUIDProgram(stack []string) bool {
	for _, layer := range stack {
		for _, dir := range filepath.SplitList(rootfs.DefaultPath) {
			at, info := layers.Find([]string{layer}, dir)
			if info == nil || !info.IsDir() {
				continue
			}
			entries, _ := os.ReadDir(at) // an unreadable one has no programs for the user
			for _, e := range entries {
				if !isSetUID(e) || slices.Contains(usualSetUID, e.Name()) {
					continue
				}
				if _, top := layers.Find(stack, path.Join(dir, e.Name())); top != nil && top.Mode()&fs.ModeSetuid != 0 {
					return true
				}
			}
		}
	}
	return false
}

func isSetUID(e fs.DirEntry) bool {
	if !e.Type().IsRegular() {
		return false
	}
	info, err := e.Info()
	return err == nil && info.Mode()&fs.ModeSetuid != 0
}
