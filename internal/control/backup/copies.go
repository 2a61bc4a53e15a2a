package backup

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/klauspost/compress/gzip"

	"github.com/ovnd/ovnd/internal/imagefs/tarfile"
)

// Limits of names, in bytes.
const (
	maxName     = 255 // of a file, and so of a volume
	maxNodeName = 64
)

// A Copy is a volume of another node in an archive.
type Copy struct {
	NodeID string
	Node   string // its name, for users
	Volume string // the name on that node
	As     string // the name in the archive; it differs if several nodes have a volume of that name
}

// Rename gives a copy a name that has its node's in it, and that is not taken.
func (c *Copy) Rename(taken func(name string) bool) {
	for i := 1; i == 1 || taken(c.As); i++ {
		suffix := "." + c.Node
		if i > 1 {
			suffix += "." + strconv.Itoa(i)
		}
		c.As = c.Volume[:min(len(c.Volume), maxName-len(suffix))] + suffix
	}
}

// NewVolumeWriter begins the stream in which a node sends volumes to a manager: an archive without
// manifest and swarm.
func NewVolumeWriter(to io.Writer) (*Writer, error) {
	zip, err := gzip.NewWriterLevel(to, gzip.BestSpeed) // containers are paused meanwhile
	if err != nil {
		return nil, err
	}
	return &Writer{zip: zip, tar: tarfile.NewWriter(zip)}, nil
}

// AddCopies adds the volumes in another node's stream, which has to have exactly these, in this order.
func (w *Writer) AddCopies(from io.Reader, copies []Copy) error {
	zip, err := gzip.NewReader(from)
	if err != nil {
		return err
	}
	zip.Multistream(false)
	check := streamCheck{pending: slices.Clone(copies)}
	if err := copyEntries(w.tar, tarfile.NewReader(zip), check.accept); err != nil {
		return err
	}
	if len(check.pending) > 0 {
		return fmt.Errorf("it has not sent volume %s", check.pending[0].Volume)
	}
	switch _, err := io.CopyN(io.Discard, zip, 1); { // the checksum
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return err
	}
	return errors.New("it has sent data after its volumes")
}
