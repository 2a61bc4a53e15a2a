package mirror

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"io"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// dataPath is the path of the directory that containers mount.
const dataPath = Top + "/" + statedir.VolumeData

// A sender compares a tree with an index, and writes the new index.
type sender struct {
	old    *cursor
	out    *encoder
	hasher *hasher
	meter  *Meter
	reader blockReader
	stash  stash

	withData    bool   // of the blocks that differ
	trustStamps bool   // those of old
	makeStamps  bool   // for the files on device
	device      uint64 // of the top directory

	digest    hash.Hash // of the entries and blocks in dataPath
	digestBuf []byte
	zeroSum   checksum
}

func newSender(key Key, out io.Writer, m *Meter) *sender {
	s := &sender{old: &cursor{decoder: &decoder{}, block: block{op: opEnd}}, out: newEncoder(out), hasher: newHasher(key), meter: m, digest: sha256.New()}
	s.zeroSum = s.hasher.sum(nil)
	return s
}

// Send is the sender of a pass over the directory name in root. peer leads to [Receive]. The last pass of a copy does
// not prepare for another. Send returns a fingerprint of the volume's data, for [Matches].
func Send(root int, name string, peer io.ReadWriter, last bool, m *Meter) (fingerprint string, err error) {
	in := newDecoder(peer)
	old, now := in.header(), currentEpoch()
	if in.err != nil {
		return "", in.err
	}
	s := newSender(old.key, peer, m)
	s.old, s.withData, s.trustStamps, s.makeStamps = newCursor(in), true, now.continues(old.epoch), !last
	s.out.header(header{old.key, now})
	err = s.run(root, name)
	return s.fingerprint(old.key), err
}

// Matches reads all data of the volume name in root, and reports whether it has a fingerprint.
func Matches(root int, name, fingerprint string, m *Meter) (bool, error) {
	var key Key
	raw, _ := hex.DecodeString(fingerprint) // another text matches nothing
	copy(key[:], raw)
	s := newSender(key, io.Discard, m)
	err := s.run(root, name)
	return s.fingerprint(key) == fingerprint, err
}

// Size returns the disk space that a copy of the directory name in root takes, in bytes.
func Size(root int, name string, m *Meter) (size int64, err error) {
	err = walk(root, name, Top, func(f *file) error {
		if m.files.Add(1); f.kind() != hardLink {
			size += f.stat.Blocks * 512
		}
		return nil
	})
	return size, err
}

func (s *sender) fingerprint(key Key) string {
	return hex.EncodeToString(append(key[:], s.digest.Sum(nil)[:16]...))
}

func (s *sender) run(root int, name string) error {
	if err := walk(root, name, Top, s.visit); err != nil {
		return err
	}
	s.removeBefore(&entry{name: "\xff"})
	if s.old.err != nil {
		return s.old.err
	}
	s.out.end()
	return cut(s.out.to.Flush())
}

// removeBefore removes the old entries that come before e.
func (s *sender) removeBefore(e *entry) {
	for old := s.old.current; old != nil && (old.depth > e.depth || old.depth == e.depth && old.name < e.name); old = s.old.current {
		if slot, ok := s.stash.add(s.old); ok {
			s.out.entry(opStash, &entry{depth: old.depth, name: old.name, size: slot})
		} else {
			s.out.entry(opRemove, &entry{depth: old.depth, name: old.name})
		}
		s.old.skipTree()
	}
}

func (s *sender) visit(f *file) (err error) {
	if f.depth == 0 {
		s.device, s.makeStamps = f.stat.Dev, s.makeStamps && stampsWork(f.fd)
	}
	s.removeBefore(&f.entry)
	old := s.old.current
	if old != nil && (old.depth != f.depth || old.name != f.name) {
		old = nil
	}
	if s.isUnchanged(f, old) {
		s.repeat(f, old)
	} else if err = f.open(); err == nil {
		err = s.send(f, old)
	}
	s.meter.files.Add(1)
	return cmp.Or(err, s.old.err, cut(s.out.err))
}

func (s *sender) isUnchanged(f *file, old *entry) bool {
	return s.trustStamps && old != nil && f.kind() == unix.S_IFREG && old.stamp.proves(&f.stat) && f.statDifference(old) == ""
}

// repeat sends the old entry of a regular file again, with its checksums.
func (s *sender) repeat(f *file, old *entry) {
	f.entry = *old
	s.putEntry(opKeep, f)
	for ; s.old.block.op != opEnd; s.old.nextBlock() {
		b := s.old.block
		b.op = opKeep
		s.putBlock(f, &b)
	}
	s.out.end()
	s.old.next()
}

// send sends an open file. old may be nil.
func (s *sender) send(f *file, old *entry) (err error) {
	if old == nil {
		if stashed, slot := s.stash.take(f); stashed != nil {
			defer func(index *cursor) { s.old = index }(s.old)
			s.old, old = stashed, stashed.current
			s.out.entry(opUnstash, &entry{depth: f.depth, name: f.name, size: slot})
		}
	}
	o := f.opAfter(old)
	if o == opCreate && old != nil {
		s.old.skipTree()
	}
	if f.kind() == unix.S_IFREG {
		f.stamp = newStamp(f, s.makeStamps && f.stat.Dev == s.device)
	}
	s.putEntry(o, f)
	if f.kind() == unix.S_IFREG {
		err = s.sendBlocks(f, o != opCreate)
	}
	if o != opCreate {
		s.old.next()
	}
	return err
}

// sendBlocks reads a regular file. If hasOld is set, the cursor is at its old entry.
func (s *sender) sendBlocks(f *file, hasOld bool) error {
	for finder := newBlockFinder(f); s.out.err == nil; {
		b, err := finder.next()
		if err != nil {
			return err
		}
		if b.pages == 0 {
			break
		}
		data, err := s.reader.read(f, &b)
		if err != nil {
			return err
		}
		s.meter.read.Add(int64(len(data)))
		b.addFilledHoles(data)
		b.op, b.sum = opUpdate, s.hasher.sum(data)
		if hasOld && s.passOld(&b) {
			b.op = opKeep
		}
		if s.putBlock(f, &b); b.op == opUpdate && s.withData {
			s.out.write(data)
			s.meter.sent.Add(int64(len(data)))
		}
	}
	if hasOld && f.size > 0 {
		s.removeBlocksBefore((f.size-1)/blockSize + 1)
	}
	s.out.end()
	return nil
}

// passOld moves the cursor past the old version of a block, and reports whether that is equal.
func (s *sender) passOld(b *block) bool {
	s.removeBlocksBefore(b.number)
	old := s.old.block
	if old.op == opEnd || old.number != b.number {
		return false
	}
	s.old.nextBlock()
	return old.sum == b.sum && old.pages == b.pages
}

// removeBlocksBefore turns the old blocks before a number into holes.
func (s *sender) removeBlocksBefore(number int64) {
	for ; s.old.block.op != opEnd && s.old.block.number < number; s.old.nextBlock() {
		s.out.block(&block{op: opRemove, number: s.old.block.number})
	}
}

func (s *sender) putEntry(o op, f *file) {
	if s.out.entry(o, &f.entry); strings.HasPrefix(f.path, dataPath) {
		s.addToDigest(appendEntry(append(s.digestBuf, 'e'), &f.entry))
	}
	if f.path == dataPath { // a copy that has come back under the name is another volume
		s.addToDigest(appendNumbers(append(s.digestBuf, 'i'), int64(f.stat.Ino), f.stat.Ctim.Nano()))
	}
}

// putBlock leaves zeros out of the digest: whether allocated zeros count as a hole depends on the page cache.
func (s *sender) putBlock(f *file, b *block) {
	if s.out.block(b); b.sum != s.zeroSum && strings.HasPrefix(f.path, dataPath) {
		s.addToDigest(appendBlock(append(s.digestBuf, 'b'), b))
	}
}

func (s *sender) addToDigest(record []byte) {
	s.digest.Write(record)
	s.digestBuf = record[:0]
}
