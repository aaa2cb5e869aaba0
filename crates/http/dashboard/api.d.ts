// The fields of the API's responses that the dashboard uses. /v1/openapi.json describes them all.

declare namespace Api {
  type List<T> = { items: T[]; next?: string | null };
  type Identity = { is_anonymous: boolean; description: string; tenant: string | null; grants: string[] };
  type Info = { node: number; version: string };
  type Cluster = {
    catalog_leader: number | null;
    nodes: number;
    partitions: number;
    leaderless: number;
    under_replicated: number;
    moves_in_flight: number;
    backup: BackupStatus | null;
  };
  type BackupStatus = {
    enabled: boolean;
    last_point: string | null;
    last_point_ms: number | null;
    age_ms: number | null;
    cache_age_ms: number | null;
    overdue: boolean;
    error: string | null;
    held: number;
    held_topics: string[];
    restore: RestoreStatus | null;
  };
  type BackupPoint = { id: string; time_ms: number; manual: boolean; own: boolean; damaged: boolean };
  type BackupJob = { job: string; point: BackupPoint | null };
  type RestoreStatus = {
    point: string;
    topic: string | null;
    name: string | null;
    done: boolean;
    failed: boolean;
    partitions: number | null;
    restored_partitions: number;
    bytes: number;
    restored_bytes: number;
    error: string | null;
    notes: string[];
  };
  type Node = {
    id: number;
    state: string;
    state_since_ms: number;
    intent: string;
    heartbeat_age_ms: number | null;
    eligible: boolean;
    reasons: string[];
    is_reached: boolean;
    unreached_why: string | null;
    detour_node: number | null;
    cannot_reach: number[];
    is_private: boolean;
    roles: string[];
    is_voter: boolean;
    leads_catalog: boolean;
    leads: number;
    unknown_leaders: number;
    holds: number;
    zone: string | null;
    region: string | null;
    labels: Record<string, string>;
    weight: number;
    listeners: Record<string, string[]>;
    peer_address: string | null;
    version: string | null;
    incarnation: number;
  };
  type Move = {
    topic: string;
    partition: number;
    from_node: number | null;
    to_node: number | null;
    is_copying: boolean;
    reason: string;
    started_ms: number;
  };
  type Moves = { items: Move[]; total: number; paused: boolean };
  type Counter =
    | "published_records"
    | "published_bytes"
    | "delivered_records"
    | "delivered_bytes"
    | "forwarded_requests"
    | "forwarded_bytes"
    | "rejected_requests";
  type MemoryPool = { name: string; used_bytes: number; limit_bytes: number };
  type ShardLoad = {
    shard: number;
    busy_percent: number;
    replicas: number;
    leaders: number;
    connections: number;
    busiest_topic: string | null;
    busiest_partition: number;
    busiest_percent: number;
  };
  type NodeTraffic = Record<Counter, number> & {
    node: number;
    incarnation: number;
    time_ms: number;
    latency_bounds_us: number[];
    publish_latencies: number[];
    connections: number;
    memory_bytes: number;
    memory_limit_bytes: number;
    volume_bytes: number;
    volume_free_bytes: number;
    memory_pools: MemoryPool[];
    shards: ShardLoad[];
    planned_shard_moves: number;
    cross_zone_bytes: Record<string, number>;
    follower_read_bytes: number;
  };
  type Rates = Record<"published_records" | "published_bytes" | "delivered_records" | "delivered_bytes", number>;
  type TopicActivity = { name: string; size_bytes: number; replica_bytes: number; rates: Rates; ready: number };
  type GroupLag = { group: string; topic: string; lag: number; lag_ms: number };
  type ExchangeActivity = { namespace: string; name: string; published: number; routed: number };
  type Activity = {
    topics: TopicActivity[];
    groups: GroupLag[];
    exchanges?: ExchangeActivity[];
    is_truncated: boolean;
    /** Absent before 0.7.0. */
    is_partial?: boolean;
    unavailable_nodes: number[];
  };
  type ActivityPoint = { time_ms: number; rates: Rates; backlog: number; backlog_age_ms: number; is_partial: boolean };
  type History = { items: ActivityPoint[]; unavailable_nodes: number[] };
  /** `level` is absent before 0.7.0. */
  type Problem = { level?: string; severity: string; message: string; node: number | null; topic: string | null };
  /** `health` is absent before 0.7.0. */
  type Health = { health?: string; status: string; problems: Problem[] };
  type Event = { event: string; time_ms: number; level: string; message: string };
  type Connection = {
    id: string | null;
    protocol: string | null;
    age_ms: number;
    requests: number;
    received_bytes: number;
    sent_bytes: number;
    node: number;
    address: string;
    via_node: number | null;
    client_id: string;
    library: string | null;
    principal: string | null;
    listener: string | null;
    http_listener: string | null;
    subscriptions: number;
    requests_in_flight: number;
    unsent_bytes: number;
  };
  type Connections = { items: Connection[]; total: number; unavailable_nodes: number[] };
  type Setting = { name: string; value: string; allowed: string; description: string };
  type Settings = { version: number; items: (Setting & { from: string; own_value: string })[] };

  type TopicSummary = { name: string; kind: string; partitions: number; replication_factor: number };
  type Partition = {
    partition: number;
    leader: number | null;
    leader_epoch: number;
    replicas: number[];
    in_sync: number[];
    earliest_offset: number | null;
    high_watermark: number | null;
    size_bytes: number;
    error: string | null;
    last_possible_loss: { from_offset: number; found_ms: number } | null;
  };
  type Topic = {
    name: string;
    amqp_name?: string;
    kind: string;
    version: number;
    replication_factor: number;
    created_ms: number;
    durability: string;
    settings: (Setting & { origin: string })[];
    partitions: Partition[];
  };
  type Header = { name: string; value: string | null; value_base64?: string };
  /** A record, or with `topic`, `state` and `failures` a work group's message. */
  type Decoded = {
    schema_id?: number;
    schema_guid?: string;
    format?: string;
    type_name?: string;
    text?: string;
    is_truncated: boolean;
    error?: string;
  };
  type Message = {
    topic?: string;
    partition: number;
    offset: number;
    timestamp_ms: number;
    key: string | null;
    key_base64?: string;
    value: string | null;
    value_base64?: string;
    value_bytes: number;
    is_truncated: boolean;
    headers: Header[];
    amqp?: AmqpDelivery;
    key_decoded?: Decoded;
    value_decoded?: Decoded;
    state?: string;
    failures?: number;
  };
  type Records = { items: Message[]; next: string; unavailable_partitions: number[] };
  type SearchResults = {
    items: Message[];
    next: string | null;
    searched_records: number;
    remaining_records: number;
    scanned_bytes: number;
    unreadable_records: number;
    unavailable_partitions: number[];
  };
  type Messages = { items: Message[]; more: boolean; unavailable_partitions: Record<string, number[]> };
  type WorkGroup = { name: string; paused: boolean; settings: Record<string, string>; overridden: string[] };
  type WorkCounts = {
    ready: number;
    delayed: number;
    leased: number;
    blocked: number;
    dead: number;
    acked: number;
    dead_lettered: number;
    dropped: number;
    oldest_age_ms: number | null;
    next_due_ms: number | null;
    waiting: string[];
    members: number;
    dead_letter_error: string | null;
    unavailable_partitions: number[];
  };
  type WorkGroupDescription = WorkGroup & { counts: WorkCounts };

  type Cache = {
    keys: number;
    bytes: number;
    partitions: { partition: number; keys: number; bytes: number }[];
    /** Absent before 0.7.0. */
    unavailable_partitions?: number[];
  };
  type CacheKeyName = { key: string | null; key_base64?: string };
  type CacheKey = CacheKeyName & {
    value_bytes: number;
    version: number;
    ttl_ms: number | null;
    type?: string;
    elements?: number;
  };
  type CacheKeys = { items: CacheKey[]; next: string | null; unavailable_partitions: number[] };
  type CacheElement = {
    element: string | null;
    element_base64?: string;
    value?: string;
    value_base64?: string;
    score?: string; fields?: CacheField[];
  };
  type CacheField = { name: string | null; name_base64?: string; value: string | null; value_base64?: string };
  type CacheStreamGroup = { name: string | null; name_base64?: string; consumers: number; pending: number; unread: number };
  type CacheElements = { type: string; elements: number; items: CacheElement[]; groups?: CacheStreamGroup[]; next: string | null };
  type RedisError = {
    node: number;
    cache: string | null;
    command: string;
    code: string;
    count: number;
    last_time_ms: number;
    last_client: string;
    last_message: string;
  };
  type CacheEntry = CacheKey & { value: string | null; value_base64?: string };

  type GroupSummary = {
    name: string;
    state: string;
    generation: number;
    members: number;
    protocol_type: string | null;
  };
  /** `unavailable_coordinators` is absent before 0.7.0. */
  type Groups = { items: GroupSummary[]; unavailable_coordinators?: number[] };
  type PartitionName = { topic: string; partition: number };
  type Progress = PartitionName & {
    owner: string | null;
    committed: number | null;
    high_watermark: number | null;
    lag: number | null;
  };
  type Member = { id: string; host: string | null; assigned: PartitionName[]; revoking: PartitionName[] };
  type Group = {
    name: string;
    state: string;
    generation: number;
    lag: number;
    /** Absent before 0.7.0. */
    total_lag?: number | null;
    unavailable_partitions: number;
    members: Member[];
    partitions: Progress[];
  };

  type Transaction = {
    namespace: string;
    id: string;
    state: string;
    number: number;
    age_ms: number | null;
    timeout_ms: number;
    partition_count: number;
    partitions: { topic: string; partition: number }[];
    error: string | null;
  };
  type UncheckedPartition = { topic: string; partition: number; is_coordinator: boolean; error: string };
  type Transactions = { items: Transaction[]; unchecked: UncheckedPartition[] };

  type AmqpArguments = Record<string, unknown>;
  type Death = {
    queue: string;
    reason: string;
    count: number;
    time_ms: number;
    exchange: string;
    routing_keys: string[];
  };
  type AmqpDelivery = {
    exchange: string;
    routing_key: string;
    properties: AmqpArguments & { headers?: AmqpArguments };
    deaths: Death[];
  };
  type AmqpPolicy = {
    namespace: string;
    name: string;
    operator: boolean;
    pattern: string;
    apply_to: string;
    priority: number;
    definition: AmqpArguments;
  };
  type AmqpDestination = { queue: string; topic: string; delayed: boolean };
  type AmqpConsumer = {
    tag: string;
    user: string;
    address: string;
    node: number | null;
    channel: number;
    prefetch: number;
    no_ack: boolean;
    exclusive: boolean;
    ack_timeout_ms: number;
  };
  type Consumer = { amqp: AmqpConsumer | null; priority: number; leased: number; standby: boolean };
  type AmqpDeclaration = {
    namespace: string;
    name: string;
    durable: boolean;
    auto_delete: boolean;
    arguments: AmqpArguments;
  };
  type AmqpExchange = AmqpDeclaration & { kind: string; internal: boolean; policy?: string };
  type AmqpQueueCounts = { ready: number; leased: number; waiting: number; consumers: number };
  type AmqpQueue = AmqpDeclaration & {
    topic: string;
    exclusive: boolean;
    owner_node: number | null;
    counts: AmqpQueueCounts | null;
    policy: string | null;
    operator_policy: string | null;
    policy_definition: AmqpArguments;
  };
  type AmqpBinding = {
    namespace: string;
    source: string;
    destination: string;
    to_exchange: boolean;
    routing_key: string;
    arguments: AmqpArguments;
    arguments_base64?: string;
  };

  type Principal = { name: string; created_ms: number; grants: string[]; quotas: Record<string, number> };
  type Namespace = { name: string; topics: number };
  type Tenant = { name: string; is_registered: boolean; namespaces: Namespace[]; description: string };
  type RoleMapping = { claim: string; value: string; role: string };
  type Provider = {
    name: string;
    issuer: string;
    audience: string;
    jwks_url: string | null;
    jwks: object | null;
    mappings: RoleMapping[];
    token_lifetime_ms: number;
    cluster_roles: boolean;
    has_client_secret: boolean;
    scopes: string[];
    send_origin: boolean;
  };
  type SignInOption = { provider: string; issuer: string; url: string; state: string; code_verifier: string };
  type SignInOptions = { items: SignInOption[]; unavailable?: { provider: string; reason: string }[] };
  type Quota = { name: string; limit: number | null; used: number | null };
  type SigningKey = { id: number; created_ms: number };
  type CertificateRule = { name: string; kind: string; principal: string };
}
