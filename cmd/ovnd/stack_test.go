//go:build linux

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/docker/cli/cli/compose/loader"
)

// An unknown key in a stack file is named, with the key that was meant.
func TestStackFileMistakes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "stack.yaml")
	for text, want := range map[string]string{
		"services: {web: {image: x, prots: ['80']}}":                "services.web: there is no key \"prots\"\nDid you mean ports?\n",
		"services: {web: {image: x, deploy: {restart-policy: {}}}}": "services.web.deploy: there is no key \"restart-policy\"\nDid you mean restart_policy?\n",
		"service: {web: {image: x}}":                                "stack file: there is no key \"service\"\nDid you mean services?\n",
		"services: {web: {image: x, helicopters: 1}}":               "services.web: there is no key \"helicopters\"\n",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		ovndCommand(t, "stack", "deploy", "-c", path, "shop").want(t, "", want, 1)
		ovndCommand(t, "stack", "config", "-c", path).want(t, "", want, 1)
	}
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
