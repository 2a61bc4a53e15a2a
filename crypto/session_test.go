package crypto

import (
	"bytes"
	"fmt"
	"net/netip"
	"testing"
)

var bothSuites = []Suite{ChaCha20Poly1305, AES256GCM}

func pair(tb testing.TB, suite Suite) (a, b *Session) {
	tb.Helper()
	a, b, err := Pair(suite)
	if err != nil {
		tb.Fatal(err)
	}
	return a, b
}

// sealed returns a datagram with the encrypted plaintext.
func sealed(tb testing.TB, s *Session, plaintext []byte) []byte {
	tb.Helper()
	counter, ok := s.Reserve(1)
	if !ok {
		tb.Fatal("no counter left")
	}
	datagram := make([]byte, Overhead+len(plaintext))
	copy(datagram[HeaderLen:], plaintext)
	s.Seal(datagram, len(datagram), counter)
	return datagram
}

// open decrypts and accepts a copy of a datagram.
func open(s *Session, datagram []byte) (plaintext []byte, ok bool) {
	plaintext, counter, ok := openOne(s, bytes.Clone(datagram))
	if !ok {
		return nil, false
	}
	fresh := []bool{false}
	s.Accept([]uint64{counter}, fresh)
	return plaintext, fresh[0]
}

func TestSealOpen(t *testing.T) {
	for _, suite := range bothSuites {
		t.Run(suite.String(), func(t *testing.T) {
			a, b := pair(t, suite)
			for _, size := range []int{0, 4, 60, 1424, 65000} {
				text := bytes.Repeat([]byte{0xa5}, size)
				datagram := sealed(t, a, text)
				if kind, ok := ParseType(datagram); !ok || kind != Transport || Index(datagram) != b.local {
					t.Fatalf("type %v, index %d", kind, Index(datagram))
				}
				if size >= 60 && bytes.Contains(datagram, text[:16]) {
					t.Fatal("datagram contains plaintext")
				}
				if got, ok := open(b, datagram); !ok || !bytes.Equal(got, text) {
					t.Fatalf("%d bytes: opened %v", size, ok)
				}
				if _, ok := open(b, datagram); ok {
					t.Fatal("replayed datagram was accepted")
				}
				if _, ok := open(a, datagram); ok {
					t.Fatal("datagram was accepted by its sender")
				}
			}
		})
	}
}

func TestTamperedDatagrams(t *testing.T) {
	for _, suite := range bothSuites {
		a, b := pair(t, suite)
		datagram := sealed(t, a, []byte("inner frame"))
		for bit := range len(datagram) * 8 {
			bad := bytes.Clone(datagram)
			bad[bit/8] ^= 1 << (bit % 8)
			if _, _, ok := openOne(b, bad); ok {
				t.Fatalf("%v: datagram with bit %d flipped was opened", suite, bit)
			}
		}
		for n := range len(datagram) {
			if _, _, ok := openOne(b, bytes.Clone(datagram[:n])); ok {
				t.Fatalf("%v: datagram truncated to %d bytes was opened", suite, n)
			}
		}
		if _, ok := open(b, datagram); !ok {
			t.Fatalf("%v: the original datagram was not opened", suite)
		}
	}
}

func TestSealLimit(t *testing.T) {
	for _, suite := range bothSuites {
		a, b := pair(t, suite)
		limit := suite.limits(bySize).Refuse
		a.next.Store(limit - 3)
		if first, ok := a.Reserve(3); !ok || first != limit-3 {
			t.Fatalf("%v: Reserve of the last three counters returned %d, %v", suite, first, ok)
		}
		a.next.Store(limit - 2)
		if _, ok := a.Reserve(3); ok {
			t.Fatalf("%v: Reserve returned three counters where two are left", suite)
		}
		for range 100000 {
			if _, ok := a.Reserve(64); ok {
				t.Fatalf("%v: Reserve returned a counter beyond the limit", suite)
			}
		}
		if a.next.Load() < limit {
			t.Fatalf("%v: the counter wrapped around", suite)
		}
		datagram := make([]byte, Overhead)
		a.Seal(datagram, len(datagram), limit)
		if _, _, ok := openOne(b, datagram); ok {
			t.Fatalf("%v: opened a datagram beyond the limit", suite)
		}
	}
}

func TestForgeryLimit(t *testing.T) {
	a, b := pair(t, ChaCha20Poly1305)
	b.failed.Store(b.limits.Forgery - 1)
	bad, good := sealed(t, a, nil), sealed(t, a, nil)
	bad[len(bad)-1] ^= 1
	if _, _, ok := openOne(b, bad); ok {
		t.Fatal("opened a forged datagram")
	}
	if _, _, ok := openOne(b, good); ok {
		t.Fatal("opened a datagram with a retired key")
	}
	if _, ok := b.Reserve(1); ok {
		t.Fatal("retired session can still send")
	}
}

// TestPacketPathAllocatesNothing: sealing and opening cause no allocations, as the
// package comment promises.
func TestPacketPathAllocatesNothing(t *testing.T) {
	const n, size = 16, 1456
	from := netip.MustParseAddr("192.0.2.7")
	for _, suite := range bothSuites {
		a, b := pair(t, suite)
		datagrams, opened := make([]byte, n*size), new(Opened)
		b.Opened(from)
		allocs := testing.AllocsPerRun(100, func() {
			s := b.Peer().Sending()
			first, _ := a.Reserve(n)
			a.Seal(datagrams, size, first)
			got := s.Open(datagrams, size, opened)
			s.Accept(opened.Counters[:got], opened.Fresh[:got])
			s.Opened(from)
		})
		if allocs != 0 {
			t.Errorf("%v: %v allocations, want none", suite, allocs)
		}
		if !opened.Fresh[0] || !opened.Fresh[n-1] {
			t.Errorf("%v: valid datagrams were refused", suite)
		}
	}
}

// TestRun opens datagrams that were sealed at once. One is shorter, and two must be
// refused. The others are opened correctly.
func TestRun(t *testing.T) {
	const n, size, forged = 40, 300, 17
	for _, suite := range bothSuites {
		a, b := pair(t, suite)
		datagrams := make([]byte, n*size-100)
		for i := range n {
			datagrams[i*size+HeaderLen] = byte(i)
		}
		first := a.limits.Refuse - (n - 1) // the last one has a counter beyond the limit
		a.Seal(datagrams, size, first)
		datagrams[forged*size+HeaderLen] ^= 1
		var o Opened
		if got := b.Open(datagrams, size, &o); got != n-2 {
			t.Fatalf("%v: %d of %d datagrams opened", suite, got, n)
		}
		for i, plaintext := range o.Plaintexts[:n-2] {
			if i >= forged {
				i++
			}
			if len(plaintext) != size-Overhead || plaintext[0] != byte(i) || o.Counters[min(i, forged-1)] != first+uint64(min(i, forged-1)) {
				t.Errorf("%v: datagram %d has %d bytes, %x…", suite, i, len(plaintext), plaintext[:1])
			}
		}
		if b.failed.Load() != 1 {
			t.Errorf("%v: %d forgeries counted", suite, b.failed.Load())
		}
	}
}

func BenchmarkSeal(b *testing.B) {
	for _, suite := range bothSuites {
		b.Run(fmt.Sprint(suite), func(b *testing.B) {
			s, _ := pair(b, suite)
			datagram := make([]byte, 1456)
			b.SetBytes(int64(len(datagram)))
			for b.Loop() {
				s.Seal(datagram, len(datagram), 1)
			}
		})
	}
}

func BenchmarkOpen(b *testing.B) {
	for _, suite := range bothSuites {
		b.Run(fmt.Sprint(suite), func(b *testing.B) {
			s, r := pair(b, suite)
			good, datagram := sealed(b, s, make([]byte, 1428)), make([]byte, 1456)
			b.SetBytes(int64(len(datagram)))
			for b.Loop() {
				copy(datagram, good)
				openOne(r, datagram)
			}
		})
	}
}

// openOne opens a single datagram.
func openOne(s *Session, datagram []byte) (plaintext []byte, counter uint64, ok bool) {
	var o Opened
	if len(datagram) == 0 || s.Open(datagram, len(datagram), &o) == 0 {
		return nil, 0, false
	}
	return o.Plaintexts[0], o.Counters[0], true
}
