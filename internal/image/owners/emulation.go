package owners

// An Emulation says how much of several users a container with one user ID sees. The zero value is like EmulateIDs.
type Emulation string

// The values of the label ovnd.users.
const (
	EmulateNone Emulation = "none" // setuid succeeds and changes nothing
	EmulateIDs  Emulation = "ids"  // processes have IDs
	EmulateAll  Emulation = "all"  // files show their owners too, as in a build step
)

// EmulateIDsInPlace is EmulateIDs for a container in which other users may regain capabilities that were added. No process
// joins the user namespace of its new user, which would take those away for good. No label chooses it.
const EmulateIDsInPlace Emulation = "ids-in-place"
