package discovery

import (
	"bytes"
	"compress/flate"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/discovery/records"
)

// partTable is the NetworkDB table of records.EndpointPart. Gossip does not send
// records that are longer than its packets: the other nodes would get them with the
// next bulk sync, up to half a minute later. With some 110 published ports an
// endpoint's names are that long.
const partTable = "ovnd_endpoint_part_table"

const (
	// maxGossiped is the longest record that fits into a gossip packet, in bytes: 1,400
	// minus the overhead of NetworkDB, including the IDs.
	maxGossiped = 1100
	maxPartData = maxGossiped - 64
	// maxParts limits the parts of one record. It is enough for maxRecord bytes that
	// cannot be compressed.
	maxParts = maxRecord/maxPartData + 1
)

func recordDigest(record []byte) uint64 {
	sum := sha256.Sum256(record)
	return binary.BigEndian.Uint64(sum[:8])
}

// needsSync reports whether an endpoint record is too long for parts, as with 1,400 ports or more. The parts of
// 10,000 ports would occupy a network's gossip for 7 s, so such a record travels by bulk syncs only.
func needsSync(record []byte) bool { return len(record) > maxRecord }

// splitRecord returns the parts of an endpoint record, or nil if it is short enough for
// gossip or needs a sync.
func splitRecord(record []byte) (parts [][]byte) {
	if len(record) <= maxGossiped || needsSync(record) {
		return nil
	}
	var compressed bytes.Buffer
	// Nothing here can fail: the level is valid, the writes go to memory, and a part has no text.
	w, _ := flate.NewWriter(&compressed, flate.BestCompression)
	_, _ = w.Write(record)
	_ = w.Close()
	digest, rest := recordDigest(record), compressed.Bytes()
	count := (len(rest) + maxPartData - 1) / maxPartData
	for i := range count {
		data := rest[:min(len(rest), maxPartData)]
		rest = rest[len(data):]
		part, _ := proto.Marshal(&records.EndpointPart{Digest: digest, Index: uint32(i), Count: uint32(count), Data: data})
		parts = append(parts, part)
	}
	return parts
}

func partKey(endpointID string, index int) string { return endpointID + "." + strconv.Itoa(index) }

// A partSet has the parts of one record that have arrived, by index.
type partSet [maxParts]*records.EndpointPart

// learnPart stores an entry of partTable; value is nil if it was deleted. It reports
// whether the names of the endpoint have changed.
func (n *network) learnPart(key string, value []byte) (changed bool, err error) {
	id, index, err := parsePartKey(key)
	if err != nil {
		return false, err
	}
	r, known := n.remote[id]
	ignorable := value == nil || len(n.remote) >= maxEndpoints
	if !known && ignorable {
		return false, nil
	}
	parts := new(partSet)
	if r.parts != nil {
		*parts = *r.parts
	}
	if parts[index], err = parsePart(index, value); err != nil {
		return false, err
	}
	r.parts = parts
	if *parts == (partSet{}) {
		changed, r.parts, r.joined = r.joined != nil, nil, nil
	} else if record, joinErr := parts.join(); joinErr != nil {
		err = joinErr
	} else if record != nil && (r.joined == nil || !bytes.Equal(record, r.joined.raw)) {
		var joined *nameRecord
		if joined, err = parseNameRecord(record); err == nil {
			changed, r.joined = true, joined
		}
	}
	n.keep(id, r)
	return changed, err
}

func parsePartKey(key string) (endpointID string, index int, err error) {
	i := strings.LastIndexByte(key, '.')
	if i > 0 {
		index, err = strconv.Atoi(key[i+1:])
	}
	if i <= 0 || err != nil || index < 0 || index >= maxParts {
		return "", 0, fmt.Errorf("endpoint part has the invalid key %q", key)
	}
	return key[:i], index, nil
}

func parsePart(index int, value []byte) (*records.EndpointPart, error) {
	if value == nil {
		return nil, nil
	}
	p := new(records.EndpointPart)
	if err := proto.Unmarshal(value, p); err != nil {
		return nil, fmt.Errorf("endpoint part: %w", err)
	}
	if p.Index != uint32(index) || p.Count <= p.Index || p.Count > maxParts || len(p.Data) > maxPartData {
		return nil, fmt.Errorf("endpoint part is invalid: part %d of %d, with %d bytes, is stored under index %d", p.Index, p.Count, len(p.Data), index)
	}
	return p, nil
}

// join returns the record, or nil while parts of it are missing.
func (s *partSet) join() ([]byte, error) {
	first := s[0]
	if first == nil {
		return nil, nil
	}
	var compressed bytes.Buffer
	for _, p := range s[:first.Count] {
		if p == nil || p.Digest != first.Digest || p.Count != first.Count {
			return nil, nil
		}
		compressed.Write(p.Data)
	}
	record, err := io.ReadAll(io.LimitReader(flate.NewReader(&compressed), maxRecord+1))
	if err != nil {
		return nil, fmt.Errorf("decompress the parts of an endpoint record: %w", err)
	}
	if len(record) > maxRecord || recordDigest(record) != first.Digest {
		return nil, fmt.Errorf("reassembled endpoint record of %d bytes is too large or does not match its digest", len(record))
	}
	return record, nil
}
