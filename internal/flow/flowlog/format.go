package flowlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
)

/* A file has the rows of one minute or hour. All numbers are unsigned varints.

	| magic | number of strings | length, string | … | row | … | CRC-32C of all earlier bytes, 4 bytes, big endian |

A row has the fields below, in this order. Names are indexes of strings. Times are seconds since the file's start. */

const magic = "ovnd-flows/1\n"

const (
	fieldFromKind = iota
	fieldFrom
	fieldToKind
	fieldTo
	fieldSource
	fieldOrigin
	fieldProtocol
	fieldPort
	fieldVerdict
	fieldConnections
	fieldBytes
	fieldFirst
	fieldLast
	numFields
)

var (
	errFormat  = errors.New("the flow log file is truncated or damaged")
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// encode returns the file for some rows. start is its Unix time.
func encode(all rows, start int64) []byte {
	var names, body []byte
	indexes := make(map[string]uint64)
	index := func(s string) uint64 {
		i, ok := indexes[s]
		if !ok {
			i = uint64(len(indexes))
			indexes[s] = i
			names = append(binary.AppendUvarint(names, uint64(len(s))), s...)
		}
		return i
	}
	for k, c := range all {
		for _, field := range [numFields]uint64{
			fieldFromKind: uint64(k.From.Kind), fieldFrom: index(k.From.Name), fieldToKind: uint64(k.To.Kind), fieldTo: index(k.To.Name),
			fieldSource: index(k.sourceField()), fieldOrigin: index(k.originField()),
			fieldProtocol: uint64(k.Protocol), fieldPort: uint64(k.Port), fieldVerdict: uint64(k.Verdict),
			fieldConnections: c.Connections, fieldBytes: c.Bytes, fieldFirst: uint64(c.First - start), fieldLast: uint64(c.Last - start),
		} {
			body = binary.AppendUvarint(body, field)
		}
	}
	return withChecksum(slices.Concat([]byte(magic), binary.AppendUvarint(nil, uint64(len(indexes))), names, body))
}

func withChecksum(file []byte) []byte {
	return binary.BigEndian.AppendUint32(file, crc32.Checksum(file, castagnoli))
}

// decode calls each for the rows of a file.
func decode(file []byte, start int64, each func(Key, Counts)) error {
	end := len(file) - crc32.Size
	if end < len(magic) || !bytes.HasPrefix(file, []byte(magic)) || crc32.Checksum(file[:end], castagnoli) != binary.BigEndian.Uint32(file[end:]) {
		return errFormat
	}
	d := decoder{rest: file[len(magic):end]}
	d.readNames()
	for len(d.rest) > 0 && !d.failed {
		if k, c := d.row(start); !d.failed {
			each(k, c)
		}
	}
	if d.failed {
		return errFormat
	}
	return nil
}

// A decoder reads a file. After a failure it returns zero values.
type decoder struct {
	rest   []byte
	names  []string
	failed bool
}

func (d *decoder) number() uint64 {
	v, n := binary.Uvarint(d.rest)
	if n <= 0 {
		d.failed = true
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

// below returns v if it is less than limit.
func (d *decoder) below(v uint64, limit int) int {
	if v >= uint64(limit) {
		d.failed = true
		return 0
	}
	return int(v)
}

func (d *decoder) readNames() {
	for n := d.number(); n > 0 && !d.failed; n-- {
		length := d.number()
		end := d.below(length, len(d.rest)+1)
		d.names = append(d.names, string(d.rest[:end]))
		d.rest = d.rest[end:]
	}
}

func (d *decoder) name(index uint64) string {
	if i := d.below(index, len(d.names)); !d.failed {
		return d.names[i]
	}
	return ""
}

func (d *decoder) row(start int64) (Key, Counts) {
	var f [numFields]uint64
	for i := range f {
		f[i] = d.number()
	}
	edge := Edge{
		From:     Party{Kind(d.below(f[fieldFromKind], int(numKinds))), d.name(f[fieldFrom])},
		To:       Party{Kind(d.below(f[fieldToKind], int(numKinds))), d.name(f[fieldTo])},
		Protocol: uint8(d.below(f[fieldProtocol], 1<<8)), Port: uint16(d.below(f[fieldPort], 1<<16)),
	}
	edge.setOriginField(d.name(f[fieldOrigin]))
	edge.setSourceField(d.name(f[fieldSource]))
	return Key{edge, Verdict(d.below(f[fieldVerdict], int(numVerdicts)))},
		Counts{Connections: f[fieldConnections], Bytes: f[fieldBytes], First: start + int64(f[fieldFirst]), Last: start + int64(f[fieldLast])}
}
