package backup

import (
	"archive/tar"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"path"
	"strings"

	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// Limits of another node's stream.
const (
	maxNodeBytes  = 1 << 40 // of all its volumes, without holes
	maxEntries    = 1 << 23 // of one volume
	maxPath       = 1 << 15
	maxLinkTarget = 4095
	maxMetadata   = 1 << 20 // of a file beside a volume's data
	headerSize    = 512
)

// The entries of a volume's directory. Volumes with options, which may name any directory of a machine,
// are not among those that nodes send.
const (
	dataDir     = "_data"
	labelsFile  = "labels.json"
	serviceFile = "service"
)

// IsMetadata reports whether another node's volume may have a file of this name and size beside its data.
func IsMetadata(name string, size int64) bool {
	return (name == labelsFile || name == serviceFile) && size <= maxMetadata
}

// A streamCheck checks the entries that another node sends. Each has to be new, and in a directory that
// came before it. So no path leads through a symbolic link, and unpacking touches no other volume.
type streamCheck struct {
	pending []Copy
	current Copy
	types   map[pathHash]byte // of the current volume's entries
	bytes   int64
}

type pathHash [16]byte

func hashOf(name string) pathHash {
	sum := sha256.Sum256([]byte(name))
	return pathHash(sum[:])
}

// accept checks an entry, and gives it its name in the archive.
func (c *streamCheck) accept(h *tarfile.Header) error {
	name := strings.TrimSuffix(h.Name, "/")
	if len(c.pending) > 0 && name == volumesDir+c.pending[0].Volume && h.Typeflag == tar.TypeDir {
		c.current, c.pending = c.pending[0], c.pending[1:]
		c.types = map[pathHash]byte{hashOf("."): tar.TypeDir}
		h.Header = plainHeader(&h.Header, volumesDir+c.current.As+"/")
		return nil
	}
	from, to := volumesDir+c.current.Volume+"/", volumesDir+c.current.As+"/"
	inner, ok := strings.CutPrefix(name, from)
	if !ok || c.types == nil {
		return fmt.Errorf("it has sent %.200q, which is in none of the volumes", h.Name)
	}
	target, inVolume := strings.CutPrefix(h.Linkname, from)
	if err := errors.Join(c.checkPath(inner), checkType(inner, &h.Header), c.count(h)); err != nil {
		return fmt.Errorf("%.200q: %w", h.Name, err)
	}
	if h.Typeflag == tar.TypeLink {
		kind := c.types[hashOf(target)]
		isFile := kind == tar.TypeReg || kind == tar.TypeSymlink || kind == tar.TypeFifo
		if !inVolume || !isFile {
			return fmt.Errorf("%.200q is a hard link to a file outside its volume", h.Name)
		}
		h.Linkname = to + target
	}
	c.types[hashOf(inner)] = h.Typeflag
	if h.Typeflag == tar.TypeDir {
		inner += "/"
	}
	h.Header = plainHeader(&h.Header, to+inner)
	return nil
}

func (c *streamCheck) checkPath(name string) error {
	switch base := path.Base(name); {
	case name != path.Clean(name) || base == ".." || c.types[hashOf(path.Dir(name))] != tar.TypeDir:
		return errors.New("it is in no directory of the volume")
	case len(name) > maxPath || len(base) > maxName:
		return errors.New("the name is too long")
	case c.types[hashOf(name)] != 0:
		return errors.New("it occurs twice")
	}
	return nil
}

func checkType(name string, h *tar.Header) error {
	var ok bool
	switch isData := strings.HasPrefix(name, dataDir+"/"); h.Typeflag {
	case tar.TypeDir:
		ok = isData || name == dataDir
	case tar.TypeReg:
		ok = isData || IsMetadata(name, h.Size)
	case tar.TypeSymlink:
		ok = isData && h.Linkname != "" && len(h.Linkname) <= maxLinkTarget
	case tar.TypeLink, tar.TypeFifo:
		ok = isData
	}
	if !ok {
		return errors.New("a volume cannot contain a file of this type or size at this path")
	}
	return nil
}

func (c *streamCheck) count(h *tarfile.Header) error {
	c.bytes += headerSize + int64(len(h.Name)+len(h.Linkname)) + min(h.DataSize(), maxNodeBytes)
	for key, value := range h.PAXRecords {
		c.bytes += int64(len(key) + len(value))
	}
	switch {
	case c.bytes > maxNodeBytes:
		return fmt.Errorf("a backup is limited to %d TiB for each node", maxNodeBytes>>40)
	case len(c.types) > maxEntries:
		return fmt.Errorf("a backup is limited to %d files for each volume", maxEntries)
	}
	return nil
}

// plainHeader returns the fields of a header that a restore uses, with another name.
func plainHeader(h *tar.Header, name string) tar.Header {
	plain := tar.Header{Name: name, Typeflag: h.Typeflag, Mode: h.Mode & 0o7777, Uid: h.Uid, Gid: h.Gid, ModTime: h.ModTime, AccessTime: h.AccessTime}
	switch h.Typeflag {
	case tar.TypeReg:
		plain.Size = h.Size
	case tar.TypeLink, tar.TypeSymlink:
		plain.Linkname = h.Linkname
	}
	plain.PAXRecords = h.PAXRecords
	maps.DeleteFunc(plain.PAXRecords, func(key, _ string) bool { return key != "comment" && !strings.HasPrefix(key, "SCHILY.xattr.") })
	return plain
}
