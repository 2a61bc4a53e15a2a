package containerfs

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"

	"github.com/ovnd/ovnd/internal/image/owners"
)

// entryOwner returns the owner for an entry of a layer.
func (o *Overlay) entryOwner(entry string) (owner owners.Owner, known bool) {
	name := path.Join("/", entry)
	info, err := os.Lstat(filepath.Join(o.Upper, name))
	if err != nil {
		return owners.Root, false
	}
	return o.owner(name, info), true
}

// storedOwner returns the owner of a regular file or directory of any layer.
func (o *Overlay) storedOwner(at string, info fs.FileInfo) owners.Owner {
	if o.Owners == nil || o.Owners.Real {
		st := info.Sys().(*syscall.Stat_t)
		return owners.Owner{UID: st.Uid, GID: st.Gid}
	}
	owner, _ := owners.Get(at)
	return owner
}

// owner returns the owner of a file of the upper layer.
func (o *Overlay) owner(name string, info fs.FileInfo) owners.Owner {
	at, t := filepath.Join(o.Upper, name), o.Owners
	if t == nil {
		return o.storedOwner(at, info)
	}
	if owner, ok := t.Paths[name]; ok {
		return owner
	}
	if t.NewDirs != nil && info.IsDir() {
		if _, was := o.original(name); was == nil {
			return *t.NewDirs
		}
	}
	st := info.Sys().(*syscall.Stat_t)
	switch hasAttribute := owners.HasAttribute(st.Mode); {
	case t.Real, t.Exact && hasAttribute:
		return o.storedOwner(at, info)
	case hasAttribute:
		if owner, ok := owners.Get(at); ok {
			return owner
		}
		return o.guessOwner(name, info)
	case !t.Exact && t.User != owners.Root:
		return t.User
	}
	if owner, ok := t.Inodes[st.Ino]; ok {
		return owner
	}
	return o.dirOwner(name)
}

// dirOwner returns the owner of the directory that has a file.
func (o *Overlay) dirOwner(name string) owners.Owner {
	dir := path.Dir(name)
	if dir == "/" {
		return owners.Root
	}
	owner, _ := o.entryOwner(dir)
	return owner
}

// guessOwner returns the owner of a file without the attribute, in a container whose new files get none.
func (o *Overlay) guessOwner(name string, info fs.FileInfo) owners.Owner {
	if wasAt, was := o.original(name); was != nil && was.Mode().Type() == info.Mode().Type() {
		// Another user than root can change a file of root's only by replacing it, unless its mode allows more.
		if owner := o.storedOwner(wasAt, was); owner != owners.Root || was.IsDir() || was.Mode()&0o022 != 0 {
			return owner
		}
	}
	switched, ok := owners.Read(o.Upper, owners.Switched)
	if ok && o.Owners.User == owners.Root && o.dirOwner(name).UID == switched.UID {
		return switched
	}
	return o.Owners.User
}
