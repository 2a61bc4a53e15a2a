package image

import (
	"archive/tar"
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/moby/go-archive"
	"github.com/moby/go-archive/compression"

	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// An unpacked is a child process's report on a layer.
type unpacked struct {
	DiffID string // in hexadecimal digits
	Size   int64  // of the tar archive, if it has a recipe or was kept
	// Irregular means that the files are incomplete: see [extractor].
	Irregular bool
}

// decompress is like compression.DecompressStream, with a faster gzip.
func decompress(r io.Reader) (io.ReadCloser, error) {
	in := bufio.NewReaderSize(r, copyBuffer)
	head, _ := in.Peek(tarBlock) // an error occurs again
	switch {
	case isTar(head):
		return io.NopCloser(in), nil
	case compression.Detect(head) == compression.Gzip:
		return gzip.NewReader(in)
	}
	return compression.DecompressStream(in)
}

// extractLayer unpacks a layer, compressed or not, and writes its recipe.
func extractLayer(layer io.Reader, kind Kind, to stagingDir) (unpacked, error) {
	plain, err := decompress(layer)
	if err != nil {
		return unpacked{}, err
	}
	return extractTo(newHashingReader(plain), kind, to)
}

// receiveLayer is like extractLayer, for a tar archive of which the parent has no copy. If
// that is irregular or truncated, receiveLayer writes all of it to a file.
func receiveLayer(layer io.Reader, kind Kind, to stagingDir) (unpacked, error) {
	in := newHashingReader(layer)
	u, err := extractTo(in, kind, to)
	if err != nil || !u.Irregular {
		return u, err
	}
	f, err := os.OpenFile(to.archive(), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600) //nolint:forbidigo // the layer's commit syncs it
	if err != nil {
		return u, err
	}
	defer f.Close()
	if err := errors.Join(assemble(f, to.recipe(), to.files(), 0), RemoveTree(to.files())); err != nil {
		return u, err
	}
	rest, err := io.Copy(f, in)
	if err != nil {
		return u, err
	}
	return unpacked{DiffID: in.sum(), Size: u.Size + rest, Irregular: true}, f.Close()
}

func extractTo(in *hashingReader, kind Kind, to stagingDir) (unpacked, error) {
	recipe, err := createRecipe(to.recipe())
	if err != nil {
		return unpacked{}, err
	}
	err = extract(in, kind, to.files(), recipe)
	if err := recipe.close(); err != nil {
		return unpacked{}, err
	}
	if errors.Is(err, errIrregular) {
		return unpacked{Size: recipe.size, Irregular: true}, nil
	}
	if err != nil {
		return unpacked{}, err
	}
	return unpacked{DiffID: in.sum(), Size: recipe.size}, nil
}

// unpackAny unpacks any layer, compressed or not, without a recipe.
func unpackAny(layer io.Reader, kind Kind, to stagingDir) (unpacked, error) {
	plain, err := decompress(layer)
	if err != nil {
		return unpacked{}, err
	}
	in := newHashingReader(plain)
	options := &archive.TarOptions{NoLchown: kind != ManyUsers, InUserNS: true, BestEffortXattrs: true}
	if kind != Copied {
		options.WhiteoutFormat = archive.OverlayWhiteoutFormat
	}
	left, err := newBudget(to.files())
	if err != nil {
		return unpacked{}, err
	}
	pr, pw := io.Pipe()
	escape := whiteoutEscaper(kind, to.files())
	go func() { pw.CloseWithError(adapt(pw, in, kind, left, escape)) }()
	if err := archive.Unpack(pr, to.files(), options); err != nil {
		return unpacked{}, err
	}
	if _, err := io.Copy(io.Discard, io.MultiReader(pr, in)); err != nil { // data after the last entry
		return unpacked{}, err
	}
	return unpacked{DiffID: in.sum()}, nil
}

// adapt copies a tar archive with the changes of adaptHeader and escape.
func adapt(w io.Writer, r io.Reader, kind Kind, left *budget, escape func(*tar.Header)) error {
	in, out := tar.NewReader(r), tar.NewWriter(w)
	for {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return out.Close()
		}
		if err != nil {
			return err
		}
		if err := left.take(h); err != nil {
			return err
		}
		if !adaptHeader(h, kind) {
			continue
		}
		escape(h)
		h.Format = tar.FormatPAX // others round times
		if h.Typeflag == tar.TypeGNUSparse {
			h.Typeflag = tar.TypeReg // the reader has filled the holes
		}
		for key := range h.PAXRecords {
			// The writer derives these records from the fields, and refuses them
			// here.
			if !strings.HasPrefix(key, xattrPrefix) {
				delete(h.PAXRecords, key)
			}
		}
		if err := out.WriteHeader(h); err != nil {
			return fmt.Errorf("%s: %w", h.Name, err)
		}
		if _, err := io.Copy(out, in); err != nil {
			return err
		}
	}
}

// adaptHeader returns false for devices, except for the whiteout devices by which some tools mark a deleted file. If
// containers have one user ID, it gives the file to root, and records its owner.
func adaptHeader(h *tar.Header, kind Kind) (keep bool) {
	if h.Typeflag == tar.TypeChar || h.Typeflag == tar.TypeBlock {
		if h.Devmajor != 0 || h.Devminor != 0 {
			return false
		}
		dir, name := path.Split(h.Name)
		h.Name, h.Typeflag, h.Size = dir+archive.WhiteoutPrefix+name, tar.TypeReg, 0
	}
	h.Uname, h.Gname = "", ""
	// Only the entry's fields give its owner.
	delete(h.PAXRecords, tarfile.OwnerRecord)
	delete(h.Xattrs, owners.Attribute) //nolint:staticcheck // a tar.Writer would add the record again
	if kind != ManyUsers {
		tarfile.RecordOwner(h)
	}
	return true
}
