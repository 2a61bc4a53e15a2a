package containerfs

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"io"
	"path"
)

const (
	// maxEdited limits the size of a file that Edit changes, in bytes.
	maxEdited = 1 << 20
	// maxAnswer limits a child's answer, in bytes. That is enough for some hundred thousand changed files.
	maxAnswer = 64 << 20
)

// Edit changes the content of a file. A container can write as much to its files as it
// likes, so Edit refuses large ones.
func (c Child) Edit(ctx context.Context, r *Root, name string, edit func([]byte) []byte) error {
	before := limitedBuffer{max: maxEdited + 4<<10} // with the archive's headers
	if err := c.Archive(ctx, r, name, &before); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	in := tar.NewReader(&before.data)
	header, err := in.Next()
	if err != nil {
		return err
	}
	content, err := io.ReadAll(in)
	if err != nil {
		return err
	}
	content = edit(content)
	header.Size = int64(len(content))
	var after bytes.Buffer
	out := tar.NewWriter(&after)
	if err := out.WriteHeader(header); err != nil {
		return err
	}
	if _, err := out.Write(content); err != nil {
		return err
	}
	if err := out.Close(); err != nil {
		return err
	}
	return c.Extract(ctx, r, path.Dir(name), &after, true)
}

// A limitedBuffer is a buffer that refuses more than max bytes.
type limitedBuffer struct {
	data bytes.Buffer // not embedded: io.Copy would use its ReadFrom
	max  int
}

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if b.data.Len()+len(p) > b.max {
		return 0, fmt.Errorf("more than %d KiB", b.max>>10)
	}
	return b.data.Write(p)
}
