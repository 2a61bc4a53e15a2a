// Package mirror copies the directories of volumes, for moves, backups and restores. A copy keeps holes, modes, owners,
// hard and symbolic links, special files, extended attributes, ACLs and nanoseconds.
//
// # Passes
//
// [Send] and [Receive] bring a copy up to date in one pass, while the original may change:
//
//  1. The receiver sends its index: each file of the copy, with a checksum for each block.
//  2. The sender walks the original in the same order. It sends the new index, with the data of the blocks that differ.
//  3. The receiver applies that, syncs the changes, and reads them back. Only then does it save the new index.
//
// The receiver deletes its index before it changes a file. So after an interruption or a power cut it has none, and
// makes one by reading the copy. The sender keeps no state. It skips a file only if a [stamp] proves that it has not
// changed. A renamed file is sent again, unless the [stash] has it.
//
// Both ends stream, so their memory does not grow with the number or size of files.
//
// [WriteTar] and [ReadTar] use the same walk and the same writer for the archives of backups.
//
// All functions work relative to open directories, and follow no symbolic link. They need the rights of a
// containerfs.Child.
package mirror

import (
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/model"
)

// Top is the name of a copy in the directory that receives it.
const Top = "volume"

// A Meter counts the work of a pass. Another goroutine may read it.
type Meter struct{ files, read, sent atomic.Int64 }

// Progress returns the counts so far.
func (m *Meter) Progress() model.CopyProgress {
	return model.CopyProgress{Files: m.files.Load(), Bytes: m.read.Load(), Sent: m.sent.Load()}
}
