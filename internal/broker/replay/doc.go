// Package replay holds the parts of a history replay that do not depend on a session: a Fetcher of
// boundaries and pages, the stored Progress, the Buffer for live messages, and the formats that
// clients see. The broker delivers the messages. See docs/design/history.md.
package replay
