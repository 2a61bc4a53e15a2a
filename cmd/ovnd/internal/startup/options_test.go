package startup

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

func TestConfigFileEncodings(t *testing.T) {
	const text = "# options\nhostname = \"café\"\n"
	utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text) // it is valid UTF-8
	t.Chdir(t.TempDir())
	for _, file := range []string{"\ufeff" + text, utf16, strings.ReplaceAll(text, "\n", "\r\n"), strings.ReplaceAll(text, "\n", "\r")} {
		if err := os.WriteFile("config.toml", []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := readConfigFile("config.toml", options(NewGuestUpCommand(&cli.CLI{}).Flags()))
		if err != nil || fmt.Sprint(c.values) != "map[hostname:[café]]" || c.source("hostname") != "config.toml:2: hostname" {
			t.Errorf("%q: %+v, error %v", file, c, err)
		}
	}
}
