package userstack

import (
	"testing"

	"golang.org/x/sys/windows"
)

func TestWinsockCodes(t *testing.T) {
	_, err := connect(t).dial("tcp", 81)
	expect(t, "dial to a closed port", err, windows.WSAECONNREFUSED)
}
