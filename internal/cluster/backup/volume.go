package backup

import (
	"archive/tar"
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// The top entries in the stream of WriteVolume.
const (
	volumeTop = "volume" // as in package mirror
	// EndMark is the last entry. A tar stream that was cut between two entries would look complete without it.
	EndMark = "complete"
)

// WriteVolume writes the volume that the archive calls as, in the form that model.VolumeCopier.Stage takes. It reads the
// archive to its end, and completes the stream only if the archive is intact.
func (r *Reader) WriteVolume(as string, to io.Writer) error {
	if !slices.Contains(r.Manifest.names(), as) {
		return fmt.Errorf("the backup has no volume %s", as)
	}
	out := bufio.NewWriterSize(to, bufferSize)
	w := tarfile.NewWriter(out)
	rename := renaming(func(name string) (string, error) {
		if rest, ok := strings.CutPrefix(name, volumesDir+as+"/"); ok {
			return volumeTop + "/" + rest, nil
		}
		return "", errSkip
	})
	err := copyEntries(w, r.tar, func(h *tarfile.Header) error {
		err := rename(h)
		if err != nil && h.Name != "" {
			return fmt.Errorf("%.200q is a hard link to another volume", h.Name)
		}
		return err
	})
	if err == nil {
		_, err = io.Copy(io.Discard, r.zip)
	}
	if _, writeErr := out.Write(nil); writeErr != nil {
		return writeErr
	}
	if err != nil {
		return damaged(err)
	}
	return cmp.Or(w.Add(tarfile.Dense(&tar.Header{Name: EndMark, Typeflag: tar.TypeReg, Mode: 0o600}), nil), w.Close(), out.Flush())
}

// errSkip, from the edit of copyEntries, leaves an entry out.
var errSkip = errors.New("the entry is not wanted")
