package crypto

import "slices"

// windowWords is the size of a full replay window: 64 KiB, for over half a million counters. The workers of both nodes
// share a session, and others overtake one that waits for a CPU by some ten thousand datagrams.
const windowWords = 1 << 13

// firstWords is the size of a new window.
const firstWords = 1 << 7

// A replayWindow is the ring of bits of RFC 6479. It grows with the counters, so that idle sessions take little memory.
type replayWindow struct {
	words  []uint64
	newest uint64 // the word of the highest counter, before it is wrapped
}

// add reports whether a counter is new, and not too old.
func (w *replayWindow) add(counter uint64) (fresh bool) {
	word, bit := counter/64, uint64(1)<<(counter%64)
	if word+windowWords <= w.newest {
		return false
	}
	for len(w.words) < windowWords && uint64(len(w.words)) <= word { // the ring has not wrapped yet
		w.words = slices.Concat(w.words, make([]uint64, max(len(w.words), firstWords)))
	}
	if word > w.newest {
		for i := range min(word-w.newest, windowWords) {
			w.words[(word-i)%windowWords] = 0
		}
		w.newest = word
	}
	at := &w.words[word%windowWords]
	fresh = *at&bit == 0
	*at |= bit
	return fresh
}
