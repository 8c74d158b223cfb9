package monitor

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/storage"
)

func TestDiskAlarmNamesLargestItems(t *testing.T) {
	item := func(kind storage.DataKind, name string, mib int64) storage.UsageItem {
		return storage.UsageItem{Kind: kind, Name: name, Bytes: mib << 20}
	}
	for want, items := range map[string][]storage.UsageItem{
		`Largest: connector cloud (50.0 MiB). To delete the messages of connector cloud, run "millrace queue purge connector.cloud".`: {
			item(storage.ConnectorData, "cloud", 50), item(storage.SessionData, "", 1),
		},
		`Largest: reclaimable space (9.0 MiB), backlog $share/g/# (8.0 MiB). To delete the messages of backlog $share/g/#, run "millrace group purge '$share/g/#'".`: {
			item(storage.ReclaimableData, "", 9), item(storage.BacklogData, "$share/g/#", 8),
		},
		"lower history.max_bytes": {item(storage.HistoryData, "", 9), item(storage.QueueData, "orders", 8)},
		// A client must not get a command into an operator's shell.
		`backlog "$share/g/';reboot;'", run "millrace group purge GROUP".`: {item(storage.BacklogData, "$share/g/';reboot;'", 1)},
		`Largest: reclaimable space (9.0 MiB). For details`:                {item(storage.ReclaimableData, "", 9)},
		"no data": nil,
	} {
		if got := describeDiskUsage(storage.DiskUsage{Items: items}); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
