package mirror

import (
	"maps"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Limits of an entry, in bytes.
const (
	maxName       = 255
	maxPath       = 1 << 15
	maxAttributes = 1 << 20 // names and values together
)

// hardLink is the kind of each further name of a file. No file has this type.
const hardLink = unix.S_IFMT

// An entry describes a file. Entries come in depth-first order, and those of a directory are sorted by name.
type entry struct {
	depth int // 0 for the top directory
	name  string
	mode  uint32 // of stat(2), or hardLink
	// target is the text of a symbolic link, or the path of a hard link's first name. A hard link has no further fields.
	target string

	uid, gid           uint32
	size               int64  // of a regular file
	device             uint64 // of a device file
	modified, accessed time.Time
	attributes         map[string]string
	stamp              stamp
}

func (e *entry) kind() uint32 { return e.mode & unix.S_IFMT }

// setStat fills in the fields that stat(2) knows.
func (e *entry) setStat(st *unix.Stat_t) {
	e.mode, e.uid, e.gid, e.size, e.device = st.Mode, st.Uid, st.Gid, 0, st.Rdev
	e.modified, e.accessed = time.Unix(st.Mtim.Unix()), time.Unix(st.Atim.Unix())
	if e.kind() == unix.S_IFREG {
		e.size = st.Size
	}
}

// statDifference names a field of stat(2) in which two entries differ, or returns "". Access times do not count.
func (e *entry) statDifference(other *entry) string {
	switch {
	case e.kind() != other.kind() || e.device != other.device:
		return "type"
	case e.size != other.size:
		return "size"
	case e.uid != other.uid || e.gid != other.gid:
		return "owner"
	case e.mode != other.mode:
		return "mode"
	case !e.modified.Equal(other.modified):
		return "modification time"
	}
	return ""
}

// opAfter returns how a receiver turns the file of old, which may be nil, into that of e.
func (e *entry) opAfter(old *entry) op {
	switch {
	case old == nil || old.kind() != e.kind() || old.target != e.target || old.device != e.device:
		return opCreate
	case e.statDifference(old) != "" || !maps.Equal(e.attributes, old.attributes):
		return opUpdate
	}
	return opKeep
}

// isName reports whether a directory can have an entry of this name.
func isName(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= maxName && !strings.ContainsAny(name, "/\x00")
}

// join returns the path of an entry in a directory, whose path is "" for the root.
func join(dir, name string) string {
	if dir == "" {
		return name
	}
	return dir + "/" + name
}
