package tokentext

import (
	"errors"
	"strings"
	"testing"
)

var (
	invitation = EncodeInvitation([]byte("forty-six bytes of ID, pin and secret, then an address"))
	joinToken  = "SWMTKN-1-" + strings.Repeat("d1", 25) + "-" + strings.Repeat("s3cr7", 5)
)

// wrap inserts a line break after every width characters.
func wrap(s string, width int, lineBreak string) string {
	if len(s) <= width {
		return s
	}
	return s[:width] + lineBreak + wrap(s[width:], width, lineBreak)
}

func TestFindAsPeopleSaveIt(t *testing.T) {
	for _, token := range []string{invitation, joinToken, strings.Replace(joinToken, "-1-", "-2-1-", 1)} {
		wide := strings.Join(strings.Split(token+"\r\n", ""), "\x00")
		for name, text := range map[string]string{
			"as printed":         token,
			"CRLF":               " " + token + "\r\n\r\n",
			"upper case":         strings.ToUpper(token),
			"lower case":         strings.ToLower(token),
			"quotes":             `"` + token + `"`,
			"typographic quotes": "\u201c" + token + "\u201d.",
			"byte order mark":    "\ufeff" + token,
			"UTF-16LE":           "\xff\xfe" + wide + "\x00",
			"UTF-16BE":           "\x00" + wide,
			"UTF-16 by a shell":  "\xff\xfe" + token + "\r",
			"wrapped":            wrap(token, 60, "\r\n"),
			"wrapped at hyphens": strings.ReplaceAll(token, "-", "-\n"),
			"quoted in a mail":   "> " + wrap(token, 30, "\n> ") + "\n> thanks",
			"continued":          wrap(token, 40, "\\\n    "),
			"invisible breaks":   wrap(token, 5, "\u200b"),
			"other hyphens":      strings.ReplaceAll(token, "-", "\u2011"),
			"env file":           "# replaces OVNDINV-1-...\nexport OVND_JOIN_TOKEN='" + token + "'\nOTHER=1\n",
			"Markdown":           "```\n$ ovnd up --join " + token + "\n```\n",
			"all of the output":  "Keep it secret.\n\n    ovnd up --join " + token + "\n\nThe token leads to 10.0.0.1.\n",
			"options after it":   "ovnd up --join " + token + " --proxy 127.0.0.1:1080",
			"twice":              token + "\n" + token,
		} {
			if got, err := Find(text); got != (Match{Token: token, Complete: true}) || err != nil || !Contains(text) {
				t.Errorf("%s: %+v, %v", name, got, err)
			}
		}
	}
}

func TestFindManager(t *testing.T) {
	for text, want := range map[string]string{
		"ovnd up --join T server\r\n":                       "server",
		`ovnd up --join="T" [2001:db8::1]:2377`:             "[2001:db8::1]:2377",
		"Run `ovnd up --join T swarm.example.com`.":         "swarm.example.com",
		"docker swarm join \\\n --token T \\\n 192.0.2.1:1": "192.0.2.1:1",
		"ovnd up --join T\nNote: it expires":                "",
		"T thanks":                                          "",
	} {
		if got, err := Find(strings.Replace(text, "T", joinToken, 1)); got.Manager != want || err != nil {
			t.Errorf("%q: %+v, %v, want manager %q", text, got, err, want)
		}
	}
}

func TestFindRefuses(t *testing.T) {
	for text, want := range map[string]error{"": ErrNone, `""`: ErrNone, invitation[3:]: ErrNone, invitation + " " + joinToken: ErrSeveral} {
		if got, err := Find(text); !errors.Is(err, want) {
			t.Errorf("%q: %+v, %v, want %v", text, got, err, want)
		}
	}
	for _, cut := range []string{invitation[:70], joinToken[:70]} {
		if got, err := Find(cut + " and more"); got != (Match{Token: cut}) || err != nil {
			t.Errorf("%q: %+v, %v", cut, got, err)
		}
	}
}

func TestRedact(t *testing.T) {
	const harmless = "ovnd up --join OVNDINV-1-... swmtkn-worker.txt"
	got := Redact(`open /a/` + invitation + `: "` + strings.ToLower(joinToken[:70]) + `", ` + harmless)
	if want := `open /a/(hidden): "(hidden)", ` + harmless; got != want || Contains(harmless) {
		t.Errorf("%q, want %q", got, want)
	}
}

func FuzzFind(f *testing.F) {
	f.Add("--join " + wrap(invitation, 50, "\n") + " host")
	f.Add("\u017fWMTKN-" + joinToken)
	f.Fuzz(func(t *testing.T, text string) {
		m, err := Find(text)
		if err != nil || !m.Complete {
			return
		}
		if again, err := Find(m.Token); again.Token != m.Token || !again.Complete || err != nil {
			t.Errorf("%+v comes back as %+v, %v", m, again, err)
		}
	})
}
