# The Sidekiq application of applications.py. Run directly, it enqueues a round of jobs and prints what became of them.
require "json"
require "sidekiq"
require "sidekiq/api"

class Record
  include Sidekiq::Worker

  def perform(round, number)
    Sidekiq.redis { |redis| redis.rpush("done:#{round}", number) }
  end
end

class Failing
  include Sidekiq::Worker
  sidekiq_options retry: 0

  def perform
    raise "failed"
  end
end

if $PROGRAM_NAME == __FILE__
  round = Integer(ARGV[0])
  10.times { |number| Record.perform_async(round, number) }
  Sidekiq::Client.push_bulk("class" => Record, "args" => (10...20).map { |number| [round, number] })
  Record.perform_in(0.5, round, 20)
  Record.perform_in(3600, round, 21)
  Failing.perform_async
  done = -> { Sidekiq.redis { |redis| redis.lrange("done:#{round}", 0, -1) }.map(&:to_i).sort }
  sleep 0.1 until done.call.size >= 21 && Sidekiq::DeadSet.new.size >= round && Sidekiq::ProcessSet.new.size == 1
  stats = Sidekiq::Stats.new
  puts JSON.generate(
    done: done.call, enqueued: stats.enqueued, queues: stats.queues, scheduled: Sidekiq::ScheduledSet.new.map(&:args),
    dead: Sidekiq::DeadSet.new.map { |job| job["error_message"] }, workers: Sidekiq::ProcessSet.new.map { |one| one["queues"] }
  )
end
