package wire

import (
	"crypto/ed25519"
	"reflect"
	"strings"
	"testing"
)

// count returns n bytes that count up from first.
func count(first byte, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = first + byte(i)
	}
	return b
}

// exampleToken is that of docs/contributing/protocol.md.
func exampleToken() *Token {
	key := ed25519.NewKeyFromSeed(count(0x20, ed25519.SeedSize))
	return &Token{
		ID: [idLen]byte(count(0, idLen)), Pin: PinOf(key.Public().(ed25519.PublicKey)), Secret: [secretLen]byte(count(0x10, secretLen)),
		Managers: []string{"192.0.2.1:2377", "swarm.example:443"},
	}
}

func TestTokenAsPeopleCopyIt(t *testing.T) {
	want := exampleToken()
	text := want.Encode()
	for _, s := range []string{
		text, " " + text + "\r\n", strings.ToUpper(text), strings.ToLower(text), text[:60] + "\n  " + text[60:],
		`"` + text + `"`, "\ufeff" + text, "ovnd up --join " + text,
	} {
		if got, err := ParseToken(s); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %+v, %v", s, got, err)
		}
	}
}

func TestTokenAndAddress(t *testing.T) {
	text := exampleToken().Encode()
	if got, err := ParseToken("ovnd up --join " + text + " public.example"); err != nil || !reflect.DeepEqual(got.Managers, []string{"public.example:2377"}) {
		t.Errorf("a pasted command with an address: %+v, %v", got, err)
	}
	for _, s := range []string{text, `"` + text + `"`} {
		if addr, err := ManagerAddr(s); err == nil || strings.Contains(err.Error(), text[20:40]) {
			t.Errorf("a token as an address: %q, %v", addr, err)
		}
	}
}

func TestDamagedToken(t *testing.T) {
	text := exampleToken().Encode()
	damaged := map[string]string{"SWMTKN-1-abc": "not an invitation", "OVNDINV-2-" + text[10:]: "newer version"}
	for i := len("OVNDINV-1-"); i < len(text)-1; i++ { // the last character has unused bits
		other := "a"
		if text[i] == 'a' {
			other = "b"
		}
		damaged[text[:i]], damaged[text[:i]+other+text[i+1:]] = "copy it again", "copy it again"
	}
	for s, want := range damaged {
		if _, err := ParseToken(s); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), text[20:40]) {
			t.Errorf("%q: error %v, want one with %q and without the token", s, err, want)
		}
	}
}

func TestManagerAddr(t *testing.T) {
	for s, want := range map[string]string{
		"host": "host:2377", "host:443": "host:443", "2001:db8::1": "[2001:db8::1]:2377", "[2001:db8::1]": "[2001:db8::1]:2377", "[::1]:01": "[::1]:1",
		"": "", ":80": "", "host:0": "", "host:65536": "", "a b": "", "http://host": "", "a\x1b[2J": "", strings.Repeat("a", 300): "",
	} {
		if got, err := ManagerAddr(s); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v; want %q", s, got, err, want)
		}
	}
}

// FuzzToken changes the addresses behind a right checksum too.
func FuzzToken(f *testing.F) {
	f.Add(exampleToken().Encode(), "192.0.2.1:2377")
	f.Add("OVNDINV-1-", "[::1]:80")
	f.Fuzz(func(t *testing.T, text, addr string) {
		crafted := exampleToken()
		crafted.Managers = []string{addr}
		for _, s := range []string{text, crafted.Encode()} {
			token, err := ParseToken(s)
			if err != nil {
				continue
			}
			if again, err := ParseToken(token.Encode()); err != nil || !reflect.DeepEqual(again, token) {
				t.Fatalf("%+v comes back as %+v, %v", token, again, err)
			}
		}
	})
}
