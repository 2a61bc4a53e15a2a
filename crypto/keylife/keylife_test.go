package keylife

import "testing"

func TestLimitsAreThoseOfRFC9001(t *testing.T) {
	for _, c := range [][2]Limits{
		{AESGCM(SmallDatagram), {Size: 1 << 11, Rekey: 1 << 27, Refuse: 1 << 28, Forgery: 1 << 52}},
		{AESGCM(AnyDatagram), {Size: 1 << 16, Rekey: 1 << 22, Refuse: 1 << 23, Forgery: 1 << 52}},
		{ChaCha20Poly1305(), {Size: 1 << 16, Rekey: 1 << 60, Refuse: 1<<64 - 1<<13, Forgery: 1 << 36}},
	} {
		if c[0] != c[1] {
			t.Errorf("got %+v, want %+v", c[0], c[1])
		}
	}
}
