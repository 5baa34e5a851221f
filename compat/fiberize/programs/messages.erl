%% Erlang's compiled code runs on small stacks in its heap. Each process computes for long, recurses
%% and allocates there, and sends its result.
-module(messages).
-export([main/1]).

fibonacci(N) when N < 2 -> N;
fibonacci(N) -> fibonacci(N - 1) + fibonacci(N - 2).

main(_) ->
    Parent = self(),
    Work = fun() -> Parent ! fibonacci(25) + lists:sum(lists:sort(lists:seq(5000, 1, -1))) end,
    Children = [spawn(Work) || _ <- lists:seq(1, 200)],
    io:format("~p~n", [lists:sum([receive Result -> Result end || _ <- Children])]).
