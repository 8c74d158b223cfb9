package datadir

// KnownFile describes a file or subdirectory of a data directory.
type KnownFile struct {
	Name string // ends in a slash for a directory
	What string // description, in Markdown
	// Saved reports whether backups include the file. The other files are temporary or specific to
	// one node.
	Saved bool
}

// Contents lists everything that a node stores. The table in docs/operations/operating.md is
// generated from it.
var Contents = []KnownFile{
	{Log + "/", "write-ahead log ([format](../internals/format-wal.md)): queues and streams with their messages, consumer groups and positions; in a cluster, also the replicated users, ACL rules and quotas", true},
	{State + "/", "session store ([format](../internals/format-state.md)): sessions with their subscriptions and messages, and retained messages", true},
	{Users, "password file, which the node only reads; `access.users` can set another location", true},
	{Rules, "ACL rules; `access.rules` can set another location. In YAML or JSON format, the file is named `" + Rules + ".yaml` or `" + Rules + ".json`", true},
	{BaselineFile, "digests of the cluster settings in the node's own file, to tell an edit from an outdated value", false},
	{ProtectionFile, "names of the [protections](configuration.md#remove-a-protection) that the next start must not omit", false},
	{CapacityFile, "disk space that the node could recently use, to recognize space that another program has taken", false},
	{ClockFile, "last saved value of the node's clock; the clock resumes from this value after a restart", true},
	{FormatFile, "format version and feature level of the data directory", true},
	{IdentityFile, "cluster ID, node number and data directory ID", false},
	{NodesFile, "last known list of cluster members", false},
	{PeersFile, "last known log position of each peer", false},
	{StandbyFile, "marker of a [standby](../high-availability/disaster-recovery.md), with its recovery point", false},
	{PredecessorFile, "ID of the cluster that a restored or promoted node continues, until its first start", true},
	{UsageFile, "traffic counters of tenants", false},
	{TimelineFile, "the node's part of the [timeline](monitoring.md#timeline), as JSON", false},
	{TimelineReserveFile, "disk space for the newest timeline events if the node stops on a full disk", false},
	{UnsentFile, "list of peer nodes for which this node may be buffering unsent messages", false},
	{TicketsFile, "secrets for [TLS session tickets](../security/tls.md#tls-session-resumption-and-session-tickets), as JSON; protect it like a private key", false},
	{ErasedFile, "checksum of the [history deletions](../messaging/history.md#delete-messages-from-the-history) that this node has erased from its disk", false},
	{LogEnd, "end position of the write-ahead log when the node last started or stopped", false},
	{rebuildFile, "cause and progress of the last [rebuild from peers](data-corruption.md#rebuild-of-a-node), as JSON", false},
	{"*" + quarantineInfix + "N/", "write-ahead log and session store that were quarantined before a rebuild; N is the node's number before that rebuild", false},
	{BallastFile, "reserved disk space that is released when the disk is full", false},
	{LockFile, "lock file, held by the process that uses the data directory", false},
	{restoring, "marker of an unfinished restore; a node cannot start while this file exists", false},
	{Checkpoint + "/", "temporary copy of the session store while a backup is running", false},
}
