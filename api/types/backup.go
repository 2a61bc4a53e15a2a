package types

// A BackupRequest is the body of POST /ovnd/backup. The answer is the archive, followed by the
// HTTP trailer BackupResultTrailer. Unless the request chooses volumes, the archive has those of the services.
type BackupRequest struct {
	Volumes      []string // of this node, or of services on other nodes
	AllVolumes   bool     // all named volumes of this node, and those of services on other nodes
	NoVolumes    bool     `json:",omitempty"` // only the swarm's state
	NoPause      bool     // containers keep running while their volumes are copied
	AllowMissing bool     `json:",omitempty"` // the backup succeeds without the volumes that other nodes do not give
	// Target has the directories above the archive. By default the backup leaves out a volume that is among them, or each
	// backup would contain the earlier ones.
	Target []FileID `json:",omitempty"`
}

// A FileID identifies a file on the node's machine, as stat(2) does.
type FileID struct{ Device, Inode uint64 }

// WantsDefault reports whether a request leaves the choice of volumes to the node.
func (r BackupRequest) WantsDefault() bool {
	return !r.NoVolumes && !r.AllVolumes && len(r.Volumes) == 0
}

// BackupResultTrailer has a BackupResult in JSON.
const BackupResultTrailer = "Ovnd-Backup-Result"

// A BackupResult says whether an archive is complete.
type BackupResult struct {
	Error  string `json:",omitempty"` // why it is not
	Locked bool   `json:",omitempty"` // restoring it takes the swarm's unlock key
	// ByDefault says that the node has chosen the services' volumes. A node of 0.12 includes none unless asked.
	ByDefault bool `json:",omitempty"`
	Volumes   int  // of this node in the archive
	Omitted   int  // named volumes of this node that are not
	// Copies counts the volumes of other nodes in the archive, and Lacking those of their services that are not.
	Copies  int `json:",omitempty"`
	Lacking int `json:",omitempty"`
	// The following are texts for users. Each names the first volumes of its kind.
	CopyNames    string `json:",omitempty"`
	LackingNames string `json:",omitempty"` // with the reasons
	Ambiguous    string `json:",omitempty"` // volumes in the archive whose name several nodes have
	Superseded   string `json:",omitempty"` // unused copies from a restore, whose originals are in the archive
	Warnings     string `json:",omitempty"` // what else the archive may lack, a line each
}
