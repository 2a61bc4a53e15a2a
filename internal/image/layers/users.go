package layers

import (
	"io"
	"os"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
)

// maxTable limits the part of /etc/passwd and /etc/group that is read, in bytes.
const maxTable = 16 << 20

// LookupUser finds USER[:GROUP] in the /etc/passwd and /etc/group of layers. An empty name means root.
func LookupUser(layers []string, name string) (owners.Owner, error) {
	var tables [2]io.Reader
	for i, table := range []string{"/etc/passwd", "/etc/group"} {
		path, info := Find(layers, table)
		if info == nil || !info.Mode().IsRegular() {
			continue
		}
		if f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0); err == nil {
			defer f.Close()
			tables[i] = io.LimitReader(f, maxTable)
		}
	}
	u, err := user.GetExecUser(name, nil, tables[0], tables[1])
	if err != nil {
		return owners.Root, err
	}
	return owners.Owner{UID: uint32(u.Uid), GID: uint32(u.Gid)}, nil
}
