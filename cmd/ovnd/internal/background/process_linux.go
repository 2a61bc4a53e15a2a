package background

// openFilesDir lists the descriptors of this process.
const openFilesDir = "/proc/self/fd"

// ownProgram returns the path of this program. It is valid also if the file was replaced.
func ownProgram() string { return "/proc/self/exe" }
