package types

// A BackupRequest is the body of POST /ovnd/backup. The answer is the archive, followed by the
// HTTP trailer BackupResultTrailer.
type BackupRequest struct {
	Volumes    []string // of this node
	AllVolumes bool     // all named volumes of this node
	NoPause    bool     // containers keep running while their volumes are copied
}

// BackupResultTrailer has a BackupResult in JSON.
const BackupResultTrailer = "Ovnd-Backup-Result"

// A BackupResult says whether an archive is complete.
type BackupResult struct {
	Error   string `json:",omitempty"` // why it is not
	Locked  bool   `json:",omitempty"` // restoring it takes the swarm's unlock key
	Volumes int    // in the archive
	Omitted int    // named volumes of this node that are not
	// Elsewhere counts the volumes of services on other nodes, which are not. ElsewhereNames names the first.
	Elsewhere      int    `json:",omitempty"`
	ElsewhereNames string `json:",omitempty"`
}
