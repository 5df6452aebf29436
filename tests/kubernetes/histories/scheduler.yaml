# Both schedulers read this file. The pods of the family `scheduler` choose among its profiles.
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
clientConnection: {kubeconfig: kubeconfig}
leaderElection: {leaderElect: false}
profiles:
  - schedulerName: default-scheduler
  - schedulerName: packing
    pluginConfig:
      - name: NodeResourcesFit
        args:
          ignoredResourceGroups: [example.org]
          scoringStrategy:
            type: MostAllocated
            resources:
              - {name: cpu, weight: 3}
              - {name: memory}
              - {name: ephemeral-storage}
              - {name: example.com/gpu, weight: 2}
      - name: NodeResourcesBalancedAllocation
        args:
          resources: [{name: cpu}, {name: memory}, {name: example.com/gpu}]
      - name: InterPodAffinity
        args: {hardPodAffinityWeight: 30}
      - name: PodTopologySpread
        args:
          defaultingType: List
          defaultConstraints:
            - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}
            - {maxSkew: 2, topologyKey: rack, whenUnsatisfiable: ScheduleAnyway}
  # For the family `devices`. kube-scheduler crashes if it balances a resource that devices provide.
  - schedulerName: packing-gpus
    pluginConfig:
      - name: NodeResourcesFit
        args:
          scoringStrategy:
            type: MostAllocated
            resources: [{name: cpu}, {name: example.com/gpu, weight: 2}]
  - schedulerName: ratio
    plugins:
      postFilter:
        disabled: [{name: DefaultPreemption}]
      score:
        enabled: [{name: ImageLocality, weight: 4}]
        disabled: [{name: TaintToleration}]
    pluginConfig:
      - name: NodeResourcesFit
        args:
          ignoredResources: [example.com/gpu]
          scoringStrategy:
            type: RequestedToCapacityRatio
            resources: [{name: cpu, weight: 2}, {name: memory, weight: 5}]
            requestedToCapacityRatio:
              shape: [{utilization: 10, score: 0}, {utilization: 60, score: 10}, {utilization: 90, score: 3}]
      - name: InterPodAffinity
        args: {ignorePreferredTermsOfExistingPods: true}
      - name: NodeAffinity
        args:
          addedAffinity:
            requiredDuringSchedulingIgnoredDuringExecution:
              nodeSelectorTerms: [{matchExpressions: [{key: rack, operator: NotIn, values: ["3"]}]}]
            preferredDuringSchedulingIgnoredDuringExecution:
              - {weight: 7, preference: {matchExpressions: [{key: disk, operator: Exists}]}}
