package mirror

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// maxLinkBytes is the memory for the names of hard links. Tests lower it.
var maxLinkBytes = 4 << 20

var linksBucket = []byte("links")

// firstNames remembers the first path of each file that has several. Beyond maxLinkBytes it spills them to a database
// in a file without a name.
type firstNames struct {
	spillDir int
	recent   map[string]string // by linkKey
	bytes    int               // of recent
	spilled  *bbolt.DB         // may be nil
}

func linkKey(st *unix.Stat_t) string { return fmt.Sprintf("%x:%016x", st.Dev, st.Ino) }

// get returns "" for a file that was not added.
func (n *firstNames) get(st *unix.Stat_t) string {
	key := linkKey(st)
	path := n.recent[key]
	if path == "" && n.spilled != nil {
		_ = n.spilled.View(func(tx *bbolt.Tx) error { // it fails only after close
			path = string(tx.Bucket(linksBucket).Get([]byte(key)))
			return nil
		})
	}
	return path
}

func (n *firstNames) add(st *unix.Stat_t, path string) error {
	const overhead = 100 // of a map's element
	if n.recent == nil {
		n.recent = make(map[string]string)
	}
	n.recent[linkKey(st)] = path
	if n.bytes += overhead + len(path); n.bytes < maxLinkBytes {
		return nil
	}
	if n.spilled == nil && n.openSpill() != nil {
		n.bytes = 0
		return nil // the file system has no O_TMPFILE, so memory has to do
	}
	if err := n.spilled.Update(n.spill); err != nil {
		return fmt.Errorf("save the list of hard links: %w", err)
	}
	n.recent, n.bytes = nil, 0
	return nil
}

func (n *firstNames) openSpill() (err error) {
	unnamed := func(dir string, _ int, mode os.FileMode) (*os.File, error) {
		return os.OpenFile(dir, os.O_RDWR|unix.O_TMPFILE, mode)
	}
	n.spilled, err = bbolt.Open(inode.Path(n.spillDir), 0o600, &bbolt.Options{OpenFile: unnamed, NoSync: true, NoGrowSync: true})
	return err
}

func (n *firstNames) spill(tx *bbolt.Tx) error {
	bucket, err := tx.CreateBucketIfNotExists(linksBucket)
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(n.recent)) { // bbolt is slow in another order
		err = cmp.Or(err, bucket.Put([]byte(key), []byte(n.recent[key])))
	}
	return err
}

func (n *firstNames) close() {
	if n.spilled != nil {
		_ = n.spilled.Close() // its content is of no more use
	}
}
