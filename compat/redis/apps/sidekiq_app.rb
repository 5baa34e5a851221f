# A job for Sidekiq's own worker. As a program, it enqueues to the queues in its arguments.
# applications.py describes the files.
require "sidekiq"

addresses = ENV["ADDRESSES"].split(",").map { |address| address.split(":") }
username, password = ENV["REDIS_USER"], ENV["REDIS_PASSWORD"]
sentinels = addresses.map { |host, port| { host:, port:, username:, password: } }
redis = { url: "redis://mymaster/0", sentinels:, username:, password: }
redis = { url: "redis://#{addresses[0].join(":")}", username:, password: } if ENV["MODE"] == "plain"
Sidekiq.configure_server { |config| config.redis = redis }
Sidekiq.configure_client { |config| config.redis = redis }

def record(file, job)
  File.write(file, "#{job}\n", mode: "a")
end

class RecordedJob
  include Sidekiq::Worker

  def perform(job)
    sleep 0.02
    record("ran", job)
  end
end

if $PROGRAM_NAME == __FILE__
  (0..).each do |job|
    break if File.exist?("stop")
    begin
      RecordedJob.set(queue: ARGV[job % ARGV.size]).perform_async(job)
      record("acknowledged", job)
    rescue => error
      warn error
      record("errors", job)
    end
    sleep(File.exist?("ran") ? 0.01 : 0.5)
  end
end
