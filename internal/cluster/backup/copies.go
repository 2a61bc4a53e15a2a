package backup

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/klauspost/compress/gzip"

	"github.com/ovnd/ovnd/internal/image/tarfile"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// Limits of names, in bytes.
const (
	maxName     = 255 // of a file, and so of a volume
	maxNodeName = 64
)

const (
	// warningRecord is a PAX record of the first entry in a node's stream. A manager of 0.12 ignores it.
	warningRecord = "OVND.warning"
	// maxWarning limits its text, in characters.
	maxWarning = 300
	// keepAliveInterval is well below the two minutes after which a manager gives a silent node up.
	keepAliveInterval = 20 * time.Second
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
	out := bufio.NewWriterSize(to, bufferSize)
	zip, err := gzip.NewWriterLevel(out, gzip.BestSpeed) // containers may be paused meanwhile
	if err != nil {
		return nil, err
	}
	w := &Writer{out: out, zip: zip, tar: tarfile.NewWriter(zip), forManager: true}
	w.keepAlive.Interval = keepAliveInterval
	w.keepAlive.Do(func() {}) // an error before the first byte reaches the manager with its text
	return w, nil
}

// IsForManager reports whether a writer is one of NewVolumeWriter.
func (w *Writer) IsForManager() bool { return w.forManager }

// KeepAlive writes an empty block now and then, so that a manager waits while the node makes a snapshot. Several
// goroutines may call it, but not during other calls.
func (w *Writer) KeepAlive() {
	w.keepAlive.Do(func() { _, _ = w.zip.Flush(), w.out.Flush() }) // the next write fails too
}

// Warn adds a warning about the next volumes, which are those of a node.
func (w *Writer) Warn(node, text string) {
	w.warnings = append(w.warnings, fmt.Sprintf("on node %s, %.*s", node, maxWarning, printable.Text(text)))
	if w.forManager {
		w.unsent = text
	}
}

// Warnings returns those of Warn, and those that other nodes have sent.
func (w *Writer) Warnings() []string { return w.warnings }

func (w *Writer) attachWarning(h *tarfile.Header) {
	if w.unsent == "" {
		return
	}
	if h.PAXRecords == nil {
		h.PAXRecords = make(map[string]string)
	}
	h.PAXRecords[warningRecord], w.unsent = w.unsent, ""
}

// AddCopies adds the volumes in another node's stream, which has to have exactly these, in this order.
func (w *Writer) AddCopies(from io.Reader, copies []Copy) error {
	zip, err := gzip.NewReader(from)
	if err != nil {
		return err
	}
	zip.Multistream(false)
	check := streamCheck{pending: slices.Clone(copies)}
	err = copyEntries(w.tar, tarfile.NewReader(zip), func(h *tarfile.Header) error {
		if text := h.PAXRecords[warningRecord]; text != "" && check.types == nil && len(copies) > 0 {
			w.Warn(copies[0].Node, text)
		}
		return check.accept(h)
	})
	if err != nil {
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
