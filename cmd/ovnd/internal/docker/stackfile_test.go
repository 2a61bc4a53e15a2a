//go:build linux

package docker

import (
	"fmt"
	"strings"
	"testing"

	"github.com/docker/cli/cli/compose/loader"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// FuzzUserFiles: each message about a file begins with its name.
func FuzzUserFiles(f *testing.F) {
	const webStack = "services:\n  web:\n    image: web\n"
	for _, seed := range []string{"A='b' # c\r\n", "=\r\r", webStack + "    command: ${A} $B-c $$\n---\na: b", "a: &a [*a]", "\xff\xfea\x00:\x00\n\x00\t\x00b\x00"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		messages, err := lintEnvFile("file", data)
		if err != nil {
			messages = append(messages, err.Error())
		}
		messages = append(messages, lintStackFile("file", data, true, "")...)
		messages = append(messages, explainYAML("file", cli.DecodeText(data), fmt.Errorf("%s", data)).Error())
		for _, message := range messages {
			if !strings.HasPrefix(message, "file") {
				t.Errorf("%q gives %q", data, message)
			}
		}
	})
}

// A service that uses an undefined network, secret or config is refused before anything
// is created.
func TestStackFileReferences(t *testing.T) {
	for text, want := range map[string]string{
		"services: {web: {image: x, networks: [back]}}":                                                                                      `service web: undefined network "back": add it to "networks:" of the stack file`,
		"services: {web: {image: x, networks: {back: {aliases: [b]}}}}\nnetworks: {front: }":                                                 `service web: undefined network "back": add it to "networks:" of the stack file`,
		"services: {web: {image: x, secrets: [{source: pw}]}}":                                                                               `service web: undefined secret "pw": add it to "secrets:" of the stack file`,
		"services: {web: {image: x, configs: [c]}}":                                                                                          `service web: undefined config "c": add it to "configs:" of the stack file`,
		"services: {web: {image: x, networks: [default, '$NET', back], secrets: [pw]}}\nnetworks: {back: }\nsecrets: {pw: {external: true}}": "",
	} {
		content, err := loader.ParseYAML([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if err := checkReferences(stackFiles{{Config: content}}); err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}
