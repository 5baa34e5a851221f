# A job that only appends the time to the file `ran`. As a program, with the arguments COUNT and
# QUEUE..., it enqueues that many. Sidekiq takes its address from REDIS_URL.
require "sidekiq"

Sidekiq.logger.level = Logger::WARN
RAN = File.open("ran", "a").tap { |file| file.sync = true }

class TimedJob
  include Sidekiq::Worker

  def perform(job)
    RAN.write("#{job} #{Process.clock_gettime(Process::CLOCK_MONOTONIC)}\n")
  end
end

if $PROGRAM_NAME == __FILE__
  count, *queues = ARGV
  count.to_i.times.each_slice(100).zip(queues.cycle) do |jobs, queue|
    Sidekiq::Client.push_bulk("class" => TimedJob, "queue" => queue, "args" => jobs.zip)
  end
end
