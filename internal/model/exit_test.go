package model

import (
	"fmt"
	"testing"
)

func TestExit(t *testing.T) {
	for want, e := range map[string]Exit{
		"<nil>":                         {},
		"task: non-zero exit (1)":       {Code: 1},
		"task: non-zero exit (127): x":  {Code: 127, Error: "x"},
		"task: not on this node's PATH": {Error: "not on this node's PATH"},
	} {
		if got := fmt.Sprint(e.Err()); got != want {
			t.Errorf("%+v: %s, want %s", e, got, want)
		}
	}
}
