package background

// openFilesDir lists the descriptors of this process.
const openFilesDir = "/proc/self/fd"

// OwnProgram returns the path of this program. It is valid also if the file was replaced.
func OwnProgram() string { return "/proc/self/exe" }
