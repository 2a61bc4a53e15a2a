package backup

import (
	"archive/tar"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"strings"
)

// Limits of another node's stream.
const (
	maxNodeBytes  = 1 << 40 // of all its volumes
	maxEntries    = 1 << 23 // of one volume
	maxPath       = 3800    // leaves room for a longer name of the volume below PATH_MAX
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
func (c *streamCheck) accept(h *tar.Header) error {
	name := strings.TrimSuffix(h.Name, "/")
	if len(c.pending) > 0 && name == volumesDir+c.pending[0].Volume && h.Typeflag == tar.TypeDir {
		c.current, c.pending = c.pending[0], c.pending[1:]
		c.types = map[pathHash]byte{hashOf("."): tar.TypeDir}
		*h = plainHeader(h, volumesDir+c.current.As+"/")
		return nil
	}
	from, to := volumesDir+c.current.Volume+"/", volumesDir+c.current.As+"/"
	inner, ok := strings.CutPrefix(name, from)
	if !ok || c.types == nil {
		return fmt.Errorf("it has sent %.200q, which is in none of the volumes", h.Name)
	}
	target, inVolume := strings.CutPrefix(h.Linkname, from)
	if err := errors.Join(c.checkPath(inner), checkType(inner, h), c.count(h)); err != nil {
		return fmt.Errorf("%.200q: %w", h.Name, err)
	}
	if h.Typeflag == tar.TypeLink {
		if !inVolume || c.types[hashOf(target)] != tar.TypeReg {
			return fmt.Errorf("%.200q is a hard link to no file of its volume", h.Name)
		}
		h.Linkname = to + target
	}
	c.types[hashOf(inner)] = h.Typeflag
	if h.Typeflag == tar.TypeDir {
		inner += "/"
	}
	*h = plainHeader(h, to+inner)
	return nil
}

func (c *streamCheck) checkPath(name string) error {
	switch base := path.Base(name); {
	case name != path.Clean(name) || base == ".." || c.types[hashOf(path.Dir(name))] != tar.TypeDir:
		return errors.New("it is in no directory of the volume")
	case len(name) > maxPath || len(base) > maxName:
		return errors.New("the name is too long")
	case c.types[hashOf(name)] != 0:
		return errors.New("it comes twice")
	}
	return nil
}

func checkType(name string, h *tar.Header) error {
	var ok bool
	switch isData := strings.HasPrefix(name, dataDir+"/"); h.Typeflag {
	case tar.TypeDir:
		ok = isData || name == dataDir
	case tar.TypeReg:
		ok = isData || (name == labelsFile || name == serviceFile) && h.Size <= maxMetadata
	case tar.TypeSymlink:
		ok = isData && h.Linkname != "" && len(h.Linkname) <= maxLinkTarget
	case tar.TypeLink, tar.TypeFifo:
		ok = isData
	}
	if !ok {
		return errors.New("a volume has no such file")
	}
	return nil
}

func (c *streamCheck) count(h *tar.Header) error {
	c.bytes += headerSize + int64(len(h.Name)+len(h.Linkname)) + min(max(h.Size, 0), maxNodeBytes)
	switch {
	case c.bytes > maxNodeBytes:
		return fmt.Errorf("a backup takes %d TiB of a node", maxNodeBytes>>40)
	case len(c.types) > maxEntries:
		return fmt.Errorf("a backup takes %d files of a volume", maxEntries)
	}
	return nil
}

// plainHeader returns the fields of a header that a restore uses, with another name.
func plainHeader(h *tar.Header, name string) tar.Header {
	const capabilities, maxCapabilities = "SCHILY.xattr.security.capability", 64
	plain := tar.Header{Name: name, Typeflag: h.Typeflag, Mode: h.Mode & 0o7777, Uid: h.Uid, Gid: h.Gid, ModTime: h.ModTime}
	switch h.Typeflag {
	case tar.TypeReg:
		plain.Size = h.Size
	case tar.TypeLink, tar.TypeSymlink:
		plain.Linkname = h.Linkname
	}
	if value := h.PAXRecords[capabilities]; value != "" && len(value) <= maxCapabilities {
		plain.PAXRecords = map[string]string{capabilities: value}
	}
	return plain
}
