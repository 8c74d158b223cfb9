package monitor

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/storage"
)

// An alarm names up to maxNamedDiskUsers items. After the first, it omits those that are smaller
// than the first divided by minorDiskUserDivisor.
const maxNamedDiskUsers, minorDiskUserDivisor = 3, 10

// DiskUsage returns what uses the node's disk.
func (m *Monitor) DiskUsage() storage.DiskUsage { return m.sources.Store.Usage() }

// describeDiskUsage returns the part of a disk alarm that names the largest items, and the command
// that empties the largest one.
func describeDiskUsage(u storage.DiskUsage) string {
	var named []string
	var advice string
	for _, item := range u.Items[:min(len(u.Items), maxNamedDiskUsers)] {
		if item.Bytes < u.Items[0].Bytes/minorDiskUserDivisor {
			break
		}
		name := describeUsageItem(item)
		named = append(named, fmt.Sprintf("%s (%s)", name, config.Size(item.Bytes).Rounded()))
		if command := item.PurgeCommand(); advice == "" && command != "" {
			advice = fmt.Sprintf(` To delete the messages of %s, run "%s".`, name, command)
		} else if advice == "" && item.Kind == storage.HistoryData {
			advice = " To shrink the message history, lower history.max_bytes and restart the node."
		}
	}
	if len(named) == 0 {
		return "The node has no data on the disk"
	}
	return fmt.Sprintf(`The node's data takes %s. Largest: %s.%s For details, run "millrace disk"`,
		config.Size(u.Files).Rounded(), strings.Join(named, ", "), advice)
}

func describeUsageItem(item storage.UsageItem) string {
	switch {
	case item.Kind == storage.SessionData:
		return "persistent sessions"
	case item.Kind == storage.RetainedData:
		return "the retained store"
	case item.Kind == storage.HistoryData:
		return "the message history"
	case item.Kind == storage.ReclaimableData:
		return "reclaimable space"
	case !item.HasPlainName():
		return fmt.Sprintf("%s %.64q", item.Kind, item.Name)
	}
	return item.Kind.String() + " " + item.Name
}
