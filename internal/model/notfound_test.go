package model

import (
	"testing"

	cerrdefs "github.com/containerd/errdefs"
)

func TestNotFoundSurvivesAsText(t *testing.T) {
	sent := NotFoundError{Kind: KindNetwork, Name: "my_net", Detail: ": it was removed"}
	if !cerrdefs.IsNotFound(sent) {
		t.Error("it lacks its class")
	}
	for message, want := range map[string]NotFoundError{
		"Error response from daemon: " + sent.Error(): {Kind: KindNetwork, Name: "my_net"},
		"no such task or service: web":                {Kind: KindService, Name: "web"},
		"no such service: web":                        {Kind: KindService, Name: "web"},
		"image web not found":                         {},
	} {
		if got, ok := DecodeNotFound(message); got != want || ok != (want.Kind != "") {
			t.Errorf("%q: %+v, %v", message, got, ok)
		}
	}
}
