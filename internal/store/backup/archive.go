package backup

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"time"
)

// Format is the archive version that Write produces and Read accepts. Development builds wrote the
// lower versions.
const Format = 5

var (
	// ErrDamaged means that the archive is truncated, corrupt or modified.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrFormat means that the input is not a backup, or has an unsupported version.
	ErrFormat = errors.New("unsupported backup format")
)

const (
	manifestName = "MANIFEST.json"
	sumsName     = "SHA256SUMS"
	// maxManifest is the size limit of the manifest and of the checksum file, in bytes.
	maxManifest = 16 << 20
	// maxWindow is the size limit of the zstd decompression window, in bytes.
	maxWindow = 64 << 20
)

// Manifest is the first file of an archive.
type Manifest struct {
	Format     int             `json:"format"`      // archive format version
	DataFormat int             `json:"data_format"` // format version of the data directory
	Millrace   string          `json:"millrace"`    // Millrace version that wrote the archive
	Node       string          `json:"node"`        // name of the backed-up node
	Time       time.Time       `json:"time"`        // when the backup was taken
	Files      []ManifestEntry `json:"files"`
	// Cluster is the ID of the node's cluster, or empty for a standalone node. MissingLogs is the
	// number of the cluster's Raft groups that have no replica on the node.
	Cluster     string `json:"cluster,omitempty"`
	MissingLogs int    `json:"lacks,omitempty"`
	// Unconfirmed is the number of logs that had no quorum, and may lack their latest writes.
	Unconfirmed int `json:"unconfirmed,omitempty"`
	// Identity is like Cluster, but is also set for a standalone node. Older backups lack it.
	Identity string `json:"identity,omitempty"`
	// IsOfStandby is set if the logs are those of a standby. Time is then its recovery point.
	IsOfStandby bool `json:"is_of_standby,omitempty"`
}

// ManifestEntry describes one file in the archive.
type ManifestEntry struct {
	Name string `json:"name"` // slash-separated path, relative to the data directory
	Size int64  `json:"size"` // in bytes
}

// Size returns the total size of all files, in bytes.
func (m *Manifest) Size() (n int64) {
	for _, f := range m.Files {
		n += f.Size
	}
	return n
}

// validName matches the file names that an archive may contain. None of them can escape the data
// directory or be its lock file.
var validName = regexp.MustCompile(`^(?:FORMAT|CLOCK|(?:users|rules)(?:\.yaml|\.json)?|(?:log|state)/[A-Za-z0-9][A-Za-z0-9._-]{0,200})$`)

// check validates the manifest's version, file names and file sizes.
func (m *Manifest) check() error {
	if m.Format < Format {
		return fmt.Errorf("%w: the backup was written by a development build of Millrace, and this version cannot read it: restore it with the build that wrote it", ErrFormat)
	}
	if m.Format > Format {
		return fmt.Errorf("%w: the backup has format %d, and this version supports format %d: use a newer version of Millrace", ErrFormat, m.Format, Format)
	}
	seen := make(map[string]bool, len(m.Files))
	for _, f := range m.Files {
		if !validName.MatchString(f.Name) || f.Name == "log/LOCK" || f.Name == "state/LOCK" || f.Size < 0 || seen[f.Name] {
			return fmt.Errorf("%w: invalid manifest entry %q of %d bytes", ErrDamaged, f.Name, f.Size)
		}
		seen[f.Name] = true
	}
	return nil
}

// SourceFile is a file to add to an archive.
type SourceFile struct {
	ManifestEntry
	// Open returns a reader of at least Size bytes. It is called once, just before the file is
	// written.
	Open func() (io.ReadCloser, error)
}
