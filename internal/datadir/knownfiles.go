package datadir

// KnownFile describes a file or subfolder that a data folder may have.
type KnownFile struct {
	Name string // with a slash behind that of a folder
	What string // what it is, in Markdown
	// Saved tells whether a backup has it. The rest is of this one node, or of no use later.
	Saved bool
}

// Contents is everything that a node keeps: docs/operating.md shows it.
var Contents = []KnownFile{
	{Log + "/", "the log ([format](format-wal.md)): queues and streams with their messages, consumer groups and places; of a cluster also what its nodes share: users, rules and quotas", true},
	{State + "/", "sessions with their subscriptions and messages, and retained messages ([format](format-state.md))", true},
	{Users, "who may log in, as `millrace user`, the page and the API have it, wherever `access.users` says that it is", true},
	{Rules, "who may do what, wherever `access.rules` says that it is; `" + Rules + ".yaml` or `" + Rules + ".json` by its form", true},
	{ClockFile, "a moment of the node's own time, which the next run goes on from", true},
	{FormatFile, "the format of the folder as a whole", true},
	{IdentityFile, "which node of which cluster this is", false},
	{NodesFile, "the nodes of that cluster", false},
	{PeersFile, "how far the logs of other nodes had come", false},
	{UnsentFile, "for the clients of which other nodes messages may be waiting in memory", false},
	{AccessFile, "what the files of users and rules said when they last were the same as the cluster's", false},
	{LogEnd, "how far the log had reached when the node last started or stopped", false},
	{BallastFile, "room that is given up when the disk is full", false},
	{LockFile, "locked by the process that uses the folder", false},
	{restoring, "there while a backup is being written to the folder, which is used for nothing else then", false},
	{Checkpoint + "/", "tables that a backup is being made of", false},
}
