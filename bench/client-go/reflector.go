package main

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
)

// relists counts the complete lists that clients have read after their first one.
var relists atomic.Int64

// listCounter is a reflector's store that keeps no objects.
type listCounter struct {
	started *sync.WaitGroup
	back    func(asked, answered time.Time)
	synced  bool
	// When the current watch was accepted.
	opened time.Time
}

func (*listCounter) Add(any) error    { return nil }
func (*listCounter) Update(any) error { return nil }
func (*listCounter) Delete(any) error { return nil }
func (*listCounter) Resync() error    { return nil }

// Transformer keeps the reflector from holding a whole list in memory.
func (*listCounter) Transformer() cache.TransformFunc {
	return func(any) (any, error) { return &core.Pod{}, nil }
}

func (l *listCounter) Replace([]any, string) error {
	if l.synced {
		relists.Add(1)
	} else {
		l.synced = true
		l.started.Done()
	}
	l.back(time.Now(), time.Now())
	return nil
}

// UpdateResourceVersion is called for an event or a bookmark. Only that proves a watch to be resumed, because a 410
// also arrives as an event of an accepted watch.
func (l *listCounter) UpdateResourceVersion(string) {
	l.back(l.opened, l.opened)
}

// runReflector lets client-go decide whether to resume a watch or to list again.
func runReflector(c client, resource, selector string, started *sync.WaitGroup, back func(asked, answered time.Time)) {
	store := &listCounter{started: started, back: back}
	source := cache.NewListWatchFromClient(c.RESTClient(), resource, "", fields.ParseSelectorOrDie(selector))
	open := source.WatchFuncWithContext
	source.WatchFuncWithContext = func(ctx context.Context, options meta.ListOptions) (watch.Interface, error) {
		watcher, err := open(ctx, options)
		store.opened = time.Now()
		return watcher, err
	}
	cache.NewReflector(source, nil, store, 0).RunWithContext(ctx)
}
