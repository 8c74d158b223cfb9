package datadir

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// IdentityFile records which cluster and node the data directory belongs to.
const IdentityFile = "IDENTITY"

const identityText = "millrace identity\ncluster %s\nnode %d\nfolder %s\n"

// ErrIdentity means that the IDENTITY file is malformed or has an unsupported format.
var ErrIdentity = errors.New("invalid node identity")

// Identity identifies the cluster and node that a data directory belongs to. It is not included in
// backups, because a restored directory must not inherit the Raft votes and acknowledgements of the
// original node.
type Identity struct {
	// Cluster is the cluster ID: 32 hexadecimal digits, generated when the first node starts. It is
	// empty until the node bootstraps or joins a cluster.
	Cluster string
	Node    uint64 // node number in the cluster; never reused
	// Folder is the ID of the data directory: 32 hexadecimal digits, generated when the directory
	// is created. A node that has lost its disk gets a new ID, so it can be distinguished from the
	// instance that had the old disk.
	Folder string
}

// IsMember reports whether the directory belongs to a cluster, which may have a single node.
func (id *Identity) IsMember() bool { return id.Cluster != "" }

// Bootstrap sets the identity to node 1 of a new cluster.
func (id *Identity) Bootstrap() { id.Cluster, id.Node = NewID(), 1 }

// Reset generates a new directory ID and bootstraps a new cluster, so that former peers no longer
// recognize the node.
func (id *Identity) Reset() {
	id.Folder = NewID()
	id.Bootstrap()
}

// NewID returns a random cluster ID or directory ID.
func NewID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// Identity reads the directory's identity, and creates one if there is none. A directory with data
// but no IDENTITY file, such as a restored backup, becomes the first node of a new cluster. A new
// directory belongs to no cluster until SetIdentity is called.
func (d *Dir) Identity() (id Identity, err error) {
	text, err := d.Read(IdentityFile)
	if err == nil {
		return parseIdentity(text)
	}
	if !errors.Is(err, vfs.ErrNotExist) {
		return id, err
	}
	names, err := d.fs.List(d.path)
	if err != nil {
		return id, err
	}
	id.Folder = NewID()
	if slices.Contains(names, Log) {
		id.Bootstrap()
	}
	return id, d.SetIdentity(id)
}

// SetIdentity durably replaces the directory's identity.
func (d *Dir) SetIdentity(id Identity) error {
	cluster := cmp.Or(id.Cluster, "-")
	return d.Write(IdentityFile, fmt.Sprintf(identityText, cluster, id.Node, id.Folder))
}

func parseIdentity(text string) (id Identity, err error) {
	if _, err := fmt.Sscanf(text, identityText, &id.Cluster, &id.Node, &id.Folder); err != nil {
		return id, fmt.Errorf("%w: %s is malformed: use the version of Millrace that wrote this file, or a newer version", ErrIdentity, IdentityFile)
	}
	if id.Cluster == "-" {
		id.Cluster = ""
	}
	if id.IsMember() != (id.Node > 0) {
		return id, fmt.Errorf("%w: %s is malformed: node %d of cluster %q", ErrIdentity, IdentityFile, id.Node, id.Cluster)
	}
	return id, nil
}

// DeleteLog deletes the write-ahead log in one step. It must not be open.
func (d *Dir) DeleteLog() error {
	deleted := path.Join(d.path, Log+".deleted")
	if err := d.fs.Rename(path.Join(d.path, Log), deleted); err != nil && !errors.Is(err, vfs.ErrNotExist) {
		return err
	}
	err := d.Remove(LogEnd)        // also syncs the rename
	names, _ := d.fs.List(deleted) // fails if the directory does not exist
	for _, name := range names {
		err = errors.Join(err, d.fs.Remove(path.Join(deleted, name)))
	}
	return errors.Join(err, d.Remove(Log+".deleted"))
}

// ForgetCluster gives the directory a new identity that belongs to no cluster. Its stores must have
// been deleted.
func (d *Dir) ForgetCluster() (Identity, error) {
	if err := errors.Join(d.Remove(NodesFile), d.Remove(PeersFile), d.Remove(BaselineFile)); err != nil {
		return Identity{}, err
	}
	id := Identity{Folder: NewID()}
	return id, d.SetIdentity(id)
}
