//go:build !linux

package background

import "os"

// openFilesDir lists the descriptors of this process, except on Windows.
const openFilesDir = "/dev/fd"

// ownProgram returns the path of this program.
func ownProgram() string {
	path, err := os.Executable()
	if err != nil {
		return os.Args[0]
	}
	return path
}
